package server

import (
	"context"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

type surveyInput struct {
	Body []string `maxItems:"10000" doc:"Absolute paths"`
}

func (s *Server) surveyPaths(ctx context.Context, in *surveyInput) (holdfast.PathSurvey, error) {
	return s.cfg.Volumes.Survey(ctx, in.Body)
}

// surveyMounts fills in d.Origin and d.Paths.
func (s *Server) surveyMounts(ctx context.Context, d *holdfast.Deployment) (err error) {
	var paths []string
	for i := range d.Services {
		for _, p := range d.Services[i].LocalData(d.Volumes).Paths {
			paths = append(paths, p.Path)
		}
	}
	if len(paths) == 0 {
		return nil
	}
	d.Origin = s.cfg.Info().Node
	d.Paths, err = s.cfg.Volumes.Survey(ctx, paths)
	return err
}

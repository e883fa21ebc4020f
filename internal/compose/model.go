package compose

import (
	"bytes"
	"context"
	"fmt"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
)

// Model renders the merged files as a loadable Compose file, in JSON or YAML. It includes the
// values of variables and env files.
func (p *Project) Model(asJSON bool) ([]byte, error) {
	var full *types.Project
	var err error
	quietly(func(string) {}, func() { full, err = p.loaded.project.WithServicesEnvironmentResolved(true) })
	if err != nil {
		return nil, fmt.Errorf("render app %s: %w", p.Name, err)
	}
	var text []byte
	if asJSON {
		text, err = full.MarshalJSON()
		text = append(text, '\n')
	} else {
		text, err = full.MarshalYAML()
	}
	if err != nil {
		return nil, fmt.Errorf("render app %s: %w", p.Name, err)
	}
	return bytes.ReplaceAll(text, []byte("$"), []byte("$$")), nil // escape, so that it is not interpolated again
}

// Profiles lists the profiles that the files' services and jobs use.
func (p *Project) Profiles() []string {
	names := map[string]bool{}
	for _, s := range p.loaded.project.AllServices() {
		for _, name := range s.Profiles {
			names[name] = true
		}
	}
	for _, j := range p.loaded.project.AllJobs() {
		for _, name := range j.Profiles {
			names[name] = true
		}
	}
	return sortedKeys(names)
}

// Environment lists the interpolation environment as NAME=value.
func (p *Project) Environment() []string {
	var out []string
	for _, name := range sortedKeys(p.loaded.env) {
		out = append(out, name+"="+p.loaded.env[name])
	}
	return out
}

// Variable is a variable that the files refer to.
type Variable struct {
	Name      string
	Required  bool   // ${NAME:?…}
	Default   string // ${NAME:-default}
	Alternate string // ${NAME:+alternate}
}

// Variables lists the variables that the files refer to, sorted by name.
func (p *Project) Variables(ctx context.Context) ([]Variable, error) {
	var model map[string]any
	var err error
	quietly(func(string) {}, func() {
		model, err = loader.LoadModelWithContext(ctx, p.loaded.details, p.loaded.options, func(o *loader.Options) { o.SkipInterpolation = true })
	})
	if err != nil {
		return nil, fmt.Errorf("read variables: %w", err)
	}
	found := template.ExtractVariables(model, template.DefaultPattern)
	var out []Variable
	for _, name := range sortedKeys(found) {
		v := found[name]
		out = append(out, Variable{name, v.Required, v.DefaultValue, v.PresenceValue})
	}
	return out, nil
}

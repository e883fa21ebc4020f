package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/cli"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/daemon"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/image/build"
	"github.com/holdfast/holdfast/internal/store/etcd"
)

// load adapts package compose for the CLI.
func load(ctx context.Context, opt cli.LoadOptions) (*cli.Project, error) {
	p, err := compose.Load(ctx, compose.Options{
		Files: opt.Files, ProjectName: opt.ProjectName, ProjectDir: opt.ProjectDir, EnvFiles: opt.EnvFiles,
		Profiles: opt.Profiles, Services: opt.Services, Override: opt.Override, Env: os.Environ(),
	})
	if err != nil {
		return nil, err
	}
	project := &cli.Project{
		Name: p.Name, Deployment: p.Deployment, Sources: p.Sources, Watch: p.Watch,
		Text:  func() ([]byte, error) { return compose.Resolved(p) },
		JSON:  func() ([]byte, error) { return compose.ResolvedJSON(p) },
		Model: p.Model, Profiles: p.Profiles(), Environment: p.Environment(),
		Variables: func(ctx context.Context) (out []cli.Variable, err error) {
			all, err := p.Variables(ctx)
			for _, v := range all {
				out = append(out, cli.Variable(v))
			}
			return out, err
		},
	}
	for _, n := range p.Notes {
		project.Notes = append(project.Notes, n.String())
	}
	return project, nil
}

// buildImage adapts package image/build for the CLI.
func buildImage(ctx context.Context, src holdfast.ImageSource, b cli.BuildOptions) (cli.Built, error) {
	cache, err := cacheDir()
	if err != nil {
		return cli.Built{}, err
	}
	var asking error
	digest := func(ref string) string {
		if b.Digest == nil {
			return ""
		}
		d, err := b.Digest(ctx, ref)
		if err != nil {
			asking = err
		}
		return d
	}
	built, err := build.Build(ctx, src, build.Options{
		CacheDir: cache, Rebuild: b.Always, Registry: b.Registry, Digest: digest,
		Progress: func(p image.Progress) {
			if b.Progress != nil && p.Text != "" {
				b.Progress(p.Text)
			}
		},
	})
	if err == nil && asking != nil {
		err = asking
	}
	if err != nil || built.Path == "" {
		return cli.Built{Ref: built.Ref}, err
	}
	tar, err := os.Open(built.Path)
	if err != nil {
		return cli.Built{}, fmt.Errorf("open built image: %w", err)
	}
	return cli.Built{Ref: built.Ref, Tar: tar}, nil
}

// credentials reads the user's Docker configuration.
func credentials(ctx context.Context, ref string) (api.RegistryAuth, error) {
	auth, err := image.Credentials(ctx, ref)
	return api.RegistryAuth(auth), err
}

func cacheDir() (string, error) {
	base, err := os.UserCacheDir()
	if err != nil {
		return filepath.Join(daemon.DefaultDataDir, "cache"), nil // no home: a system service
	}
	return filepath.Join(base, "holdfast"), nil
}

func config(o cli.AgentOptions) daemon.Config {
	return daemon.Config{
		DataDir: o.DataDir, RunDir: o.RunDir, NodeName: o.NodeName, Labels: o.Labels, HTTP: o.HTTP, HTTPS: o.HTTPS, HTTP3: o.HTTP3,
		ACME: daemon.ACME{Email: o.ACMEEmail, URL: o.ACMEURL, CA: o.ACMECA}, Registry: o.Registry,
		Listen: o.Listen, Advertise: o.Advertise, Join: o.Join, Token: o.Token, Members: o.Members, Network: o.Network,
		Etcd:         etcd.External{URLs: o.Etcd, CAFile: o.EtcdCA, CertFile: o.EtcdCert, KeyFile: o.EtcdKey},
		CgroupParent: o.CgroupParent, Resolvers: o.Resolvers, AccessLog: o.AccessLog, Proxies: o.Proxies, HoldFor: o.HoldFor, Trial: o.Trial, Lease: o.Lease,
		ClientConns: o.ClientConns, OTLPEndpoint: o.OTLPEndpoint, TraceSample: o.TraceSample,
		PoolMin: o.PoolMin, PoolMax: o.PoolMax, Backup: o.Backup, Log: o.Log,
	}
}

func examine(ctx context.Context, o cli.AgentOptions, running bool) []api.Check {
	return daemon.Examine(ctx, config(o), running)
}

func runAgent(ctx context.Context, o cli.AgentOptions) error { return daemon.Run(ctx, config(o)) }

func runGateway(ctx context.Context, o cli.AgentOptions) error {
	return daemon.RunGateway(ctx, config(o))
}

func runSessionStore(ctx context.Context, o cli.AgentOptions) error {
	return daemon.RunSessionStore(ctx, config(o))
}

func runSupervisor(ctx context.Context, args []string) error { return supervisor.Run(ctx, args) }

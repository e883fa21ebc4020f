package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// summary prints the URLs of the app's services.
func summary(ctx context.Context, cli *command.CLI, name string) error {
	v, err := cli.API().App(ctx, name)
	if err != nil {
		return err
	}
	if cli.JSON {
		return errors.Join(cli.PrintJSON(v), unreachable(v))
	}
	info, err := cli.API().Info(ctx)
	if err != nil {
		return err
	}
	local, t := cli.ServiceHost(ctx), &output.Table{}
	tlsPort := sync.OnceValue(func() string { return cli.HTTPSPort(ctx, info.Node) })
	for i := range v.Services {
		s := &v.Services[i]
		urls := append(routeURLs(info, s, local, tlsPort), portURLs(s, local)...)
		for i, u := range urls {
			first := ""
			if i == 0 {
				first = "  " + s.Name
			}
			t.Rows = append(t.Rows, []string{first, u})
		}
	}
	if len(t.Rows) > 0 {
		if err := t.Write(cli.Stdout); err != nil {
			return err
		}
	} else {
		cli.Printf("%s is up: %s\n", name, output.Plural(len(v.Services), "service"))
	}
	for _, note := range append(output.ProblemNotes(v.Services, true), output.DrainNotes(cli.Now(), v.Services)...) {
		cli.Note("%s", note)
	}
	return unreachable(v)
}

// unreachable returns an error if clients cannot reach part of a running app.
func unreachable(v api.AppView) error {
	notes := output.ProblemNotes(v.Services, false)
	if len(notes) == 0 {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "%s is running, but is not fully reachable:\n%s", v.Name, strings.Join(notes, "\n"))
}

// routeURLs returns a service's gateway URLs. local is the host for routes that have none. tlsPort is called only for routes with TLS.
func routeURLs(info api.Info, s *api.ServiceView, local string, tlsPort func() string) []string {
	var out []string
	for _, r := range s.Routes {
		host := cmp.Or(r.Host, local)
		for _, addr := range info.Gateway {
			_, port, err := net.SplitHostPort(addr)
			if err != nil {
				continue
			}
			scheme, standard := "http", "80"
			if r.TLS != nil {
				scheme, standard, port = "https", "443", tlsPort()
			}
			if port != standard {
				host += ":" + port
			}
			out = append(out, scheme+"://"+host+cmp.Or(r.PathPrefix, "/"))
			break
		}
	}
	return out
}

// portURLs returns a service's published ports. Well-known HTTP ports are formatted as URLs.
func portURLs(s *api.ServiceView, local string) []string {
	var out []string
	for _, p := range s.Ports {
		if p.Published == 0 {
			continue
		}
		host := cmp.Or(p.HostIP, local)
		if host == "0.0.0.0" || host == "::" {
			host = local
		}
		out = append(out, portURL(p, net.JoinHostPort(host, output.PublishedPort(p))))
	}
	return slices.Compact(out)
}

func portURL(p holdfast.Port, addr string) string {
	if p.Protocol == "tcp" && slices.Contains([]uint16{80, 8000, 8080, 3000}, p.Target) {
		return "http://" + addr
	}
	return fmt.Sprintf("%s://%s", p.Protocol, addr)
}

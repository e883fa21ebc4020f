package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"
)

// look runs "lookup NAME", which prints a name's sorted addresses, or "get URL", which prints the
// response. Without NAME, lookup resolves the container's own name.
func look(args []string) error {
	if len(args) == 1 && args[0] == "lookup" {
		own, err := os.Hostname()
		if err != nil {
			return err
		}
		args = append(args, own)
	}
	if len(args) != 2 {
		return errors.New("lookup [NAME], or get URL")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second) // only guards against hangs; a rejected connection fails immediately
	defer cancel()
	switch args[0] {
	case "lookup":
		return lookup(ctx, os.Stdout, args[1])
	case "read": // files, separated by commas
		for name := range strings.SplitSeq(args[1], ",") {
			data, err := os.ReadFile(name)
			if err != nil {
				return err
			}
			fmt.Print(string(data))
		}
		return nil
	case "get":
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, args[1], nil)
		if err != nil {
			return err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		_, err = io.Copy(os.Stdout, resp.Body)
		return err
	}
	return fmt.Errorf("unknown command %s", args[0])
}

// lookup prints the addresses of a name, sorted.
func lookup(ctx context.Context, w io.Writer, name string) error {
	addresses, err := net.DefaultResolver.LookupHost(ctx, name)
	slices.Sort(addresses)
	for _, a := range addresses {
		fmt.Fprintln(w, a)
	}
	return err
}

// serveLookup responds with a name's addresses, but only if the first DNS query succeeds. Resolvers
// retry after 5 s.
func serveLookup(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), 4*time.Second)
	defer cancel()
	if err := lookup(ctx, w, r.FormValue("name")); err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
	}
}

// passOn acts as an app's reverse proxy.
var passOn = &httputil.ReverseProxy{
	Rewrite: func(r *httputil.ProxyRequest) {
		host, path, _ := strings.Cut(strings.TrimPrefix(r.In.URL.Path, "/to/"), "/")
		r.Out.URL = &url.URL{Scheme: "http", Host: host, Path: "/" + path, RawQuery: r.In.URL.RawQuery}
	},
	Transport: &http.Transport{DisableKeepAlives: true},
	ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
		http.Error(w, err.Error(), http.StatusBadGateway)
	},
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return strings.TrimPrefix(host, "::ffff:")
}

// echo replies to packets until the process exits.
func echo(host string) {
	conn, err := net.ListenPacket("udp", ":5353")
	if err != nil {
		fmt.Println(err)
		return
	}
	buf := make([]byte, 1500)
	for {
		n, from, err := conn.ReadFrom(buf)
		if err != nil {
			return
		}
		answer := host + " " + string(buf[:n])
		if string(buf[:n]) == "client" {
			answer = hostOf(from.String())
		}
		if _, err := conn.WriteTo([]byte(answer), from); err != nil {
			fmt.Println(err)
		}
	}
}

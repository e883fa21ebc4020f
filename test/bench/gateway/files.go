package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/bench/must"
)

// fileSizes lists the static site's file sizes and the connection count for each.
var fileSizes = []struct{ bytes, conns int }{{1000, 64}, {100_000, 64}, {10_000_000, 8}}

// siteDigest is a placeholder for the digest of a site's image.
var siteDigest = strings.Repeat("0", 64)

// files measures static files against nginx, each with a worker or loop of its own.
func (b *bench) files(ctx context.Context, rounds int) {
	sites := filepath.Join(b.dir, "sites")
	root := filepath.Join(sites, siteDigest, holdfast.SiteFiles)
	writeSite(root)
	conf := fmt.Sprintf("tcp_nopush on; server { listen 127.0.0.1:18094; root %s; }", root)
	path := b.write("files.conf", fmt.Sprintf(nginxCommon, b.dir, "files", conf))
	b.launch(ctx, "nginx", 18094, proxyCPU, "nginx", "-c", path)
	b.gateway(ctx, "holdfast", "loops", 18121, "site", sites)
	candidates := b.proxies[len(b.proxies)-2:]
	for _, f := range fileSizes {
		what := fmt.Sprintf("static file of %d bytes, %d connections", f.bytes, f.conns)
		b.turns(what, rounds, candidates, func(p *proxy) sample { return b.wrk(ctx, p, p.url(f.bytes), f.conns) })
	}
}

// writeSite writes a site's files to root, and its file list next to root.
func writeSite(root string) {
	must.Do(os.MkdirAll(root, 0o755))
	var list holdfast.Site
	for _, size := range append([]int{200}, fileSizes[0].bytes, fileSizes[1].bytes, fileSizes[2].bytes) {
		body := bytes.Repeat([]byte("x"), size)
		sum := sha256.Sum256(body)
		name := fmt.Sprint(size)
		must.Do(os.WriteFile(filepath.Join(root, name), body, 0o644))
		list.Files = append(list.Files, holdfast.SiteFile{
			Path: name, Size: int64(size), Digest: hex.EncodeToString(sum[:]), Modified: time.Now().UTC().Truncate(time.Second),
		})
	}
	data := must.Get(json.Marshal(list))
	must.Do(os.WriteFile(filepath.Join(filepath.Dir(root), holdfast.SiteManifest), data, 0o644))
}

// seedSite makes the service a static site, whose files the gateway finds by its digest.
func seedSite(tx *store.Tx) {
	const id = "bench-web-1"
	tx.Put(&holdfast.Service{App: "bench", Name: "web", Release: 1})
	tx.Put(&holdfast.Release{App: "bench", Service: "web", Number: 1, Spec: holdfast.Spec{
		Name: "web", Mode: holdfast.Global, Image: "holdfast.local/bench/web@sha256:" + siteDigest,
		Static: &holdfast.Static{Index: []string{"index.html"}}, Routes: []holdfast.Route{{Port: 80}},
	}})
	tx.Put(&holdfast.Replica{ID: id, App: "bench", Service: "web", Release: 1, Slot: 1, Node: "n1", Desired: holdfast.Run})
	tx.Put(&holdfast.Status{ID: id, Node: "n1", State: holdfast.Running, Ready: true})
}

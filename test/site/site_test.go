//go:build site

// Package site tests the documentation site in Chromium. `scripts/site test` runs it. The build tag keeps CI from compiling it.
package site

import (
	"flag"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"testing"

	"github.com/holdfast/holdfast/test/consoletest"
)

var (
	site        = flag.String("site", "", "test the built site in this `directory`")
	screenshots = flag.String("screenshots", "", "save screenshots in this `directory`")
)

// sameOrigin makes the browser block and report each request to another host. A consoletest.Page fails the test on such a report.
const sameOrigin = "default-src 'self' 'unsafe-inline' data:"

// drawn is true once each Mermaid block of the page has become a picture.
const drawn = "!all('code.language-mermaid').length && all('.diagram').every(d => d.querySelector('svg'))"

// start serves the site below a path, as GitHub Pages does, and returns a browser and the site's URL.
func start(t *testing.T) (*consoletest.Page, string) {
	t.Helper()
	if *site == "" {
		t.Skip("needs -site: run scripts/site test")
	}
	files := http.StripPrefix("/holdfast/", http.FileServer(http.Dir(*site)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", sameOrigin)
		files.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	p := consoletest.New(t)
	p.Screenshots = *screenshots
	return p, server.URL + "/holdfast/"
}

// follow opens the first link that matches selector and contains text. A click would unload the page while the test evaluates in it.
func follow(p *consoletest.Page, selector, text string) {
	p.See(selector, text)
	p.Open(p.Eval("having(%q, %q).href", selector, text))
}

func TestNavigation(t *testing.T) {
	p, url := start(t)
	p.Open(url)
	p.Wait("all('main img')[0].naturalWidth > 0")
	p.Screenshot("home")

	follow(p, ".sidebar a", "Architecture")
	p.See("main h1", "Architecture")
	p.Screenshot("architecture")
	follow(p, "main a", "Design decisions")
	p.See(".sidebar a.active", "Design decisions")
	follow(p, ".sidebar a", "The console runs in the CLI")
	p.See("main h1", "The console runs in the CLI")

	follow(p, ".sidebar a", "Contributing")
	const want = "https://github.com/holdfast/holdfast/blob/main/test/quarantine.txt"
	if got := p.Eval("having('main a', 'quarantine.txt').href"); got != want {
		t.Errorf("a link to a source file leads to %s, want %s", got, want)
	}
}

func TestSearch(t *testing.T) {
	p, url := start(t)
	p.Open(url + "docs/start/install.html")
	p.Click("#mdbook-search-toggle", "")
	p.Fill("#mdbook-searchbar", "keepalived")
	p.See("#mdbook-searchresults a", "High availability")
	p.Screenshot("search")
	follow(p, "#mdbook-searchresults a", "High availability")
	p.See("main mark", "keepalived")
}

func TestBenchmarksOpenWithATableAndPlots(t *testing.T) {
	p, url := start(t)
	p.Open(url + "docs/design/benchmarks.html")
	p.See("main table", "Container start, median")
	p.Wait(drawn)
	p.See(".diagram svg", "Container start, median")

	const titleColor = "getComputedStyle(all('.diagram .chart-title text')[0]).fill"
	p.Click("#mdbook-theme-light", "")
	for _, theme := range []string{"navy", "light"} {
		before := p.Eval(titleColor)
		p.Click("#mdbook-theme-"+theme, "")
		p.Wait("%s !== %q", titleColor, before)
	}
}

// TestEveryPage checks that each page loads nothing from another host, draws its diagrams, and fits a phone.
func TestEveryPage(t *testing.T) {
	p, url := start(t)
	p.Open(url)
	p.Phone()
	err := fs.WalkDir(os.DirFS(*site), ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(name) != ".html" {
			return err
		}
		t.Log(name)
		p.Open(url + name)
		p.Wait(drawn)
		if p.Eval("all('.content').some(e => e.scrollWidth > e.clientWidth)") == "true" {
			t.Errorf("%s is wider than a phone", name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestScreenshots(t *testing.T) {
	p, url := start(t)
	if p.Screenshots == "" {
		t.Skip("needs -screenshots")
	}
	for _, theme := range []string{"light", "navy"} {
		p.Open(url)
		p.Click("#mdbook-theme-"+theme, "")
		for size, resize := range map[string]func(){"desktop": p.Desktop, "phone": p.Phone} {
			resize()
			p.Open(url + "docs/design/benchmarks.html")
			p.Wait(drawn)
			p.Screenshot("table-" + size + "-" + theme)
			p.Eval("all('.diagram')[0].scrollIntoView()")
			p.Screenshot("plots-" + size + "-" + theme)
		}
	}
}

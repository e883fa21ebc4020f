// Package consoletest drives the web console and the documentation site in a headless Chromium. Only tests import it.
package consoletest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/holdfast/holdfast/test/npmtest"
	"github.com/holdfast/holdfast/test/testenv"
)

// Page is a browser tab. Its methods fail the test if they do not succeed within two minutes, or if the page throws an exception or
// violates its content security policy.
type Page struct {
	// Screenshots is the directory in which Review and Screenshot save them; "" for none.
	Screenshots string

	t   *testing.T
	ctx context.Context
	axe string
}

const (
	patience      = 2 * time.Minute
	width, height = 1360, 800
	axeVersion    = "4.14.1"
)

// TerminalText is an expression for the text on the terminal's screen.
const TerminalText = "all('iframe')[0]?.contentDocument.querySelector('.xterm-rows')?.textContent"

const helpers = `
	top.faults ??= [];
	addEventListener('error', e => top.faults.push(e.error?.stack ?? e.message));
	addEventListener('unhandledrejection', e => top.faults.push(e.reason.stack));
	addEventListener('securitypolicyviolation', e => top.faults.push(e.violatedDirective + ' in ' + e.sourceFile));
	window.all = selector => [...document.querySelectorAll(selector)];
	window.having = (selector, text) => all(selector).find(e => e.textContent.includes(text));`

// New starts a browser with a blank page.
func New(t *testing.T) *Page {
	t.Helper()
	browser, stop := chromedp.NewExecAllocator(t.Context(), append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(testenv.Program(t, "chromium")), chromedp.NoSandbox, chromedp.DisableGPU, chromedp.WSURLReadTimeout(patience))...)
	t.Cleanup(stop)
	tab, closeTab := chromedp.NewContext(browser)
	t.Cleanup(closeTab)
	err := chromedp.Do(tab, chromedp.EmulateViewport(width, height))
	if err == nil {
		_, err = chromedp.Call(tab, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{Source: helpers})
	}
	if err != nil {
		t.Fatalf("start Chromium: %v", err)
	}
	return &Page{t: t, ctx: tab}
}

func run[T any](p *Page, action chromedp.Action[T]) T {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, patience)
	defer cancel()
	v, err := chromedp.Run(ctx, action)
	if err != nil {
		p.t.Fatalf("browser: %v", err)
	}
	return v
}

// Open loads url as a new document.
func (p *Page) Open(url string) {
	p.t.Helper()
	run(p, chromedp.Navigate("about:blank"))
	run(p, chromedp.Navigate(url))
}

// Eval returns the value of a JavaScript expression as a string. The expression may use await, all(selector) and
// having(selector, text).
func (p *Page) Eval(format string, args ...any) string {
	p.t.Helper()
	return run(p, chromedp.Evaluate[string](`(async () => {
		if (faults.length) throw new Error(faults.join('\n'));
		return String(`+fmt.Sprintf(format, args...)+`);
	})()`, chromedp.EvalAwaitPromise))
}

// Wait waits until an expression is truthy.
func (p *Page) Wait(format string, args ...any) {
	p.t.Helper()
	condition := fmt.Sprintf(format, args...)
	for begin := time.Now(); p.Eval("Boolean(%s)", condition) != "true"; time.Sleep(40 * time.Millisecond) {
		if time.Since(begin) > patience {
			p.t.Fatalf("%s is still false on this page:\n%s", condition, p.Eval("document.body.innerText"))
		}
	}
}

// See waits for an element that matches selector and contains text.
func (p *Page) See(selector, text string) {
	p.t.Helper()
	p.Wait("having(%q, %q)", selector, text)
}

// Click waits for such an element to be enabled, and clicks it.
func (p *Page) Click(selector, text string) {
	p.t.Helper()
	p.Wait("(e => e && !e.disabled && (e.click(), true))(having(%q, %q))", selector, text)
}

// Type sends keys to the element that has the focus.
func (p *Page) Type(keys string) {
	p.t.Helper()
	for _, key := range keys {
		// chromedp.KeyEvent sends the character as its own event. Unlike a real keyboard's, a page cannot cancel that.
		events := kb.Encode(key)
		events[0].Text = string(key)
		for _, event := range []*input.DispatchKeyEventParams{events[0], events[len(events)-1]} {
			if _, err := chromedp.Call(p.ctx, input.DispatchKeyEvent, *event); err != nil {
				p.t.Fatalf("browser: %v", err)
			}
		}
	}
}

// Fill replaces the text of an input.
func (p *Page) Fill(selector, text string) {
	p.t.Helper()
	p.Wait("(e => e && (e.focus(), e.select(), true))(all(%q)[0])", selector)
	p.Type(text)
}

// Phone gives the window the size of a phone, and waits until the page fits it.
func (p *Page) Phone() {
	p.t.Helper()
	run(p, chromedp.EmulateViewport(390, 844))
	p.Wait("innerWidth === 390 && document.documentElement.scrollWidth <= 390")
}

// Desktop gives the window its initial size.
func (p *Page) Desktop() {
	p.t.Helper()
	run(p, chromedp.EmulateViewport(width, height))
}

// Review checks the page with axe-core, and that it fits a phone. It then switches the theme, so that consecutive calls cover both.
// With Screenshots, it checks and saves both themes.
func (p *Page) Review(name string) {
	p.t.Helper()
	p.Wait("!having('.empty, .preview', 'Loading…') && !having('.preview', 'Planning…')")
	p.Phone()
	p.Screenshot(name + "-phone")
	p.Desktop()
	if p.reviewTheme(name); p.Screenshots != "" {
		p.reviewTheme(name)
	}
}

func (p *Page) reviewTheme(name string) {
	p.t.Helper()
	name += "-" + p.Eval("document.documentElement.dataset.theme")
	p.Screenshot(name)
	if p.Eval("typeof axe") == "undefined" {
		run(p, chromedp.Evaluate[bool](p.axeSource()+";true"))
	}
	if found := p.Eval(`(await axe.run({iframes: false, preload: false, resultTypes: ['violations']})).violations
		.filter(v => ['serious', 'critical'].includes(v.impact)).map(v => [v.id, v.nodes[0].html, v.nodes[0].failureSummary].join('\n')).join('\n')`); found != "" {
		p.t.Errorf("axe-core on %s:\n%s", name, found)
	}
	p.Eval(`(d => (d.theme = d.theme === 'dark' ? 'light' : 'dark', dispatchEvent(new Event('theme'))))(document.documentElement.dataset)`)
}

// Screenshot saves the page as name.png, if Screenshots is set.
func (p *Page) Screenshot(name string) {
	p.t.Helper()
	if p.Screenshots == "" {
		return
	}
	p.Eval("await new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
	capture := chromedp.CaptureScreenshot()
	if p.Eval("document.body.offsetHeight < innerHeight && !all('dialog').length") == "true" {
		capture = chromedp.Screenshot(chromedp.CSS("body"))
	}
	if err := os.WriteFile(filepath.Join(p.Screenshots, name+".png"), run(p, capture), 0o644); err != nil {
		p.t.Fatal(err)
	}
}

func (p *Page) axeSource() string {
	p.t.Helper()
	if p.axe == "" {
		npmtest.OnPath(p.t)
		var stderr strings.Builder
		cmd := exec.Command("sh", "-c", `tar -xzOf "$(npm pack --loglevel=error --prefer-offline axe-core@`+axeVersion+`)" package/axe.min.js`)
		cmd.Dir, cmd.Stderr = p.t.TempDir(), &stderr
		source, err := cmd.Output()
		if err != nil {
			p.t.Fatalf("download axe-core: %v\n%s", err, &stderr)
		}
		p.axe = string(source)
	}
	return p.axe
}

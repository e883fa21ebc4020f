package e2e

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

// webUser is a browser's cookies, and the node whose gateway it uses.
type webUser struct {
	gateway *netlab.Node
	jar     http.CookieJar
}

// request sends form, or a GET if that is nil.
func (u webUser) request(path string, form url.Values) (status int, body string) {
	request, err := http.NewRequest(http.MethodGet, "http://127.0.0.1"+path, strings.NewReader(form.Encode()))
	if err != nil {
		return 0, err.Error()
	}
	if form != nil {
		request.Method, request.Header = http.MethodPost, http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
	}
	return u.send(request)
}

// send returns the status and body of the response, without following redirects. The status is 0 if there was none.
func (u webUser) send(request *http.Request) (status int, body string) {
	client := u.gateway.Client()
	defer client.CloseIdleConnections()
	client.Jar, client.CheckRedirect = u.jar, func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	resp, err := client.Do(request)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, resp.Header.Get("Location") + string(text)
}

func (u webUser) must(want int, path string, form url.Values) string {
	u.gateway.T.Helper()
	status, body := u.request(path, form)
	if status != want {
		u.gateway.T.Fatalf("%s: status %d, want %d: %s", path, status, want, body)
	}
	return body
}

// webApp is how a logged-in user writes to an application.
type webApp struct {
	// login logs in, and returns a function that stores a name and reports whether that was acknowledged.
	login func(webUser) (write func(u webUser, name string) bool)
	// list returns a text that contains all stored names. It needs the login.
	list func(webUser) string
}

var wordpress = webApp{
	login: func(u webUser) func(webUser, string) bool {
		u.must(http.StatusOK, "/wp-admin/install.php?step=2", url.Values{
			"weblog_title": {"Test"}, "user_name": {"admin"}, "admin_password": {"secret"}, "admin_password2": {"secret"}, "admin_email": {"admin@example.com"},
		})
		u.must(http.StatusFound, "/wp-login.php", url.Values{"log": {"admin"}, "pwd": {"secret"}})
		nonce := u.must(http.StatusOK, "/wp-admin/admin-ajax.php?action=rest-nonce", nil)
		return func(u webUser, name string) bool {
			status, _ := u.request("/?rest_route=/wp/v2/posts", url.Values{"_wpnonce": {nonce}, "title": {name}, "status": {"private"}})
			return status == http.StatusCreated
		}
	},
	list: func(u webUser) string {
		return u.must(http.StatusOK, "/wp-admin/export.php?download=true&content=posts", nil)
	},
}

var django = webApp{
	login: func(u webUser) func(webUser, string) bool {
		token := func(path string) []string {
			return regexp.MustCompile(`csrfmiddlewaretoken" value="(\w+)`).FindStringSubmatch(u.must(http.StatusOK, path, nil))[1:]
		}
		u.must(http.StatusFound, "/admin/login/", url.Values{"csrfmiddlewaretoken": token("/admin/login/"), "username": {"admin"}, "password": {"secret"}})
		csrf := token("/admin/auth/group/add/")
		return func(u webUser, name string) bool {
			status, location := u.request("/admin/auth/group/add/", url.Values{"csrfmiddlewaretoken": csrf, "name": {name}, "_continue": {""}})
			return status == http.StatusFound && strings.HasSuffix(location, "/change/")
		}
	},
	list: func(u webUser) string { return u.must(http.StatusOK, "/admin/auth/user/1/change/", nil) }, // it offers all groups
}

// A user logs in once and keeps writing while the primary's node loses power, three times. The login and all acknowledged
// writes survive.
func TestDatabaseApps(t *testing.T) {
	skipUnlessLong(t, "db-apps")
	for name, site := range map[string]webApp{"wordpress": wordpress, "django": django} {
		t.Run(name, func(t *testing.T) {
			s := three(t)
			b := &bank{app: app{s.Nodes[0], filepath.Join(repository(t), "test/e2e/testdata", name)}, segment: s}
			b.run("image", "import", hubImages(t, hub.SaveServers))
			b.run("up")
			jar, _ := cookiejar.New(nil)
			write := site.login(webUser{b.Node, jar})
			var stored []string
			for round := range 3 {
				primary, others := b.protected(b.Node, 2)
				user := webUser{others[0], jar}
				names, failed, gap := writeAcross(t, primary.PowerOff, func(i int) (string, bool) {
					name := fmt.Sprintf("entry-%d-%d-end", round, i)
					return name, write(user, name)
				})
				stored = append(stored, names...)
				listed := site.list(user)
				for _, name := range stored {
					if !strings.Contains(listed, name) {
						t.Errorf("%s is lost", name)
					}
				}
				t.Logf("%s lost power: %d writes are kept, %d requests failed, and none succeeded for %.1f s", primary.Name, len(stored), failed, gap.Seconds())
				netlab.PowerOn(primary)
			}
		})
	}
}

// writeAcross calls write repeatedly, and starts fault after 30 successes. It returns the names that write stored until 30
// successes after the fault, the number of failures, and the longest time between successes.
func writeAcross(t *testing.T, fault func(), write func(i int) (name string, ok bool)) (stored []string, failed int, gap time.Duration) {
	var faulting sync.WaitGroup
	defer faulting.Wait()
	for i, last := 0, time.Now(); len(stored) < 60; i++ {
		name, ok := write(i)
		switch {
		case ok:
			gap, last = max(gap, time.Since(last)), time.Now()
			if stored = append(stored, name); len(stored) == 30 {
				faulting.Go(fault)
			} else if len(stored) == 45 {
				faulting.Wait()
			}
		case time.Since(last) > time.Minute:
			t.Fatalf("no write succeeds after %d", len(stored))
		default:
			failed++
			time.Sleep(100 * time.Millisecond)
		}
	}
	return stored, failed, gap
}

// The arcade keeps its scores, and serves all its pages, while each node in turn is off.
func TestDatabaseAppsArcade(t *testing.T) {
	skipUnlessLong(t, "db-apps")
	s := three(t)
	deployArcade(t, s.Nodes[0])
	b := &bank{app: app{s.Nodes[0], t.TempDir()}, segment: s}
	points := 0
	for _, off := range s.Nodes {
		b.protected(b.Node, 2)
		a := arcade{app: b.at(b.otherThan(off))}
		token := a.token("ada")
		off.PowerOff()
		for _, path := range []string{"/", "/site/", "/api/healthz"} {
			a.Eventually(time.Minute, path+" is served", func() error { _, err := a.get(path); return err })
		}
		b.protected(a.Node, 1)
		var total struct{ Points int }
		points += 10
		if a.post("/api/scores", token, map[string]any{"points": 10}, &total); total.Points != points {
			t.Fatalf("without %s, ada has %d points, want %d", off.Name, total.Points, points)
		}
		netlab.PowerOn(off)
	}
}

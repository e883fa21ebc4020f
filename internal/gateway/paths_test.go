package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// fileServers are real servers of the folder www in %[1]s, at address %[2]s. The last argument is the configuration.
var fileServers = []struct{ command, conf string }{
	{"nginx -e stderr -c", `daemon off; master_process off; pid %[1]s/nginx.pid; error_log /dev/null crit;
events {}
http {
	access_log off;
	client_body_temp_path %[1]s/a; proxy_temp_path %[1]s/b; fastcgi_temp_path %[1]s/c; uwsgi_temp_path %[1]s/d; scgi_temp_path %[1]s/e;
	server { listen %[2]s; root %[1]s/www; }
}
`},
	{"apache2 -X -f", `LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
ServerName a.test
ServerRoot %[1]s
DefaultRuntimeDir %[1]s
PidFile %[1]s/apache.pid
ErrorLog /dev/null
Listen %[2]s
DocumentRoot %[1]s/www
AllowEncodedSlashes On
`},
}

// startFileServer runs one of fileServers with files, by path, until the test ends.
func startFileServer(t testing.TB, command, conf string, addr netip.AddrPort, files map[string]string) {
	t.Helper()
	dir := t.TempDir()
	write := func(name, content string) {
		if err := os.MkdirAll(filepath.Dir(dir+name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(dir+name, []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("/conf", fmt.Sprintf(conf, dir, addr))
	for name, content := range files {
		write("/www"+name, content)
	}
	argv := append(strings.Fields(command), dir+"/conf")
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatalf("%v: run make setup-test", err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
}

// getVerbatim sends a GET of target as it is, and returns the response with its body.
func getVerbatim(t testing.TB, addr, target string) (*http.Response, string) {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n", target)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	return resp, read(t, resp, err)
}

// FuzzPathsAgainstRealServers compares the gateway's interpretation of a path with nginx's and
// Apache's, on both data paths. Each file holds the name of the route that may serve it, and each
// route but the first adds its name to the response. The routes that alias the server's root may
// serve any file but the guarded one.
func FuzzPathsAgainstRealServers(f *testing.F) {
	testenv.Program(f, "nginx")
	files := map[string]string{
		"/x": "", "/a/x": "", "/admin/x": "admin", "/admin/open/x": "open", "/@é/x": "odd", "/a/1.key": "key", "/a/one": "one",
		"/a/private/x": "private",
	}
	port := testenv.Port(f)
	named := func(name string, r holdfast.Route) holdfast.Route {
		r.Port, r.ResponseHeaders = port, &holdfast.HeaderEdits{Set: map[string]string{"X-Route": name}}
		return r
	}
	spec := holdfast.Spec{Routes: []holdfast.Route{
		{Port: port}, // without a filter: the loops' fast path
		named("admin", holdfast.Route{PathPrefix: "/admin"}),
		named("open", holdfast.Route{PathPrefix: "/admin/open"}),
		named("open", holdfast.Route{PathPrefix: "/pub", Rewrite: &holdfast.PathRewrite{Prefix: "/admin/open"}}),
		named("open", holdfast.Route{PathPrefix: "/img", Strip: true, Rewrite: &holdfast.PathRewrite{Regexp: "^/-?(.*)$", To: "/admin/open/$1"}}),
		named("odd", holdfast.Route{PathPrefix: "/@é"}),
		named("key", holdfast.Route{Regexp: `/a/[0-9]+\.key`}),
		named("one", holdfast.Route{PathPrefix: "/a/one", Exact: true}),
		named("private", holdfast.Route{PathPrefix: "/a/private", Allow: []string{"192.0.2.1"}}),
		named("alias", holdfast.Route{PathPrefix: "/prefix", Rewrite: &holdfast.PathRewrite{Prefix: "/a"}}),
		named("alias", holdfast.Route{PathPrefix: "/regexp", Rewrite: &holdfast.PathRewrite{Regexp: "^/regexp/-?(.*)$", To: "/$1"}}),
		{PathPrefix: "/strip", Strip: true, Port: port},
	}}
	gateways := map[string]string{}
	for _, s := range fileServers {
		addr := netip.AddrPortFrom(nextIP(), port)
		startFileServer(f, s.command, s.conf, addr, files)
		for _, engine := range engines {
			r, name := newRig(f, func(c *Config) { c.Engine = engine }), engine+" to "+strings.Fields(s.command)[0]
			r.eventually("the server of "+name+" listens", func() bool {
				c, err := net.Dial("tcp", addr.String())
				return err == nil && c.Close() == nil
			})
			r.deploy(1, spec)
			r.add(1, addr.Addr(), func() {})
			gateways[name] = r.addr
			for _, path := range []string{"/x", "/a//x", "/admin/x", "/pub/x", "/img/-x", "/@%c3%a9/x", "/a/1.key", "/a/one", "/strip/x", "/prefix/x", "/regexp/-x"} {
				if resp, body := getVerbatim(f, r.addr, path); resp.StatusCode != http.StatusOK {
					f.Fatalf("%s: GET %s: %s: %s", name, path, resp.Status, body)
				}
			}
		}
	}
	for _, path := range []string{
		"/admin/x", "admin/../x", "a/../admin/x", "admin/open/../x", "admin/open/%2e%2e/x", "./admin/x", "a//../admin/x", "%61dmin/x",
		"%%36%31dmin/x", "%2561dmin/x", "pub/../x", "pub/../../pub/../x", "img/-../x", "%40%c3%a9/x", "@é/x", "a/1%2ekey", "a/one",
		"a/one#x", "a/one?/../x", "a/one%00", "a/|/../../admin/x", "a/private/x", "strip/a/private/x", "strip/a/%70rivate/x",
		"strip/x/../a/private/x", "strip/admin/x", "prefix/private/x", "regexp/-a/private/x", "regexp/-/a/private/x",
	} {
		for _, slash := range []string{"/", "//", "%2f", "/%2F", `\`, "%5c", ";/"} {
			f.Add(strings.ReplaceAll(path, "/", slash))
			f.Add(strings.ReplaceAll(path, "./", "."+slash))
		}
	}
	f.Fuzz(func(t *testing.T, path string) {
		if len(path) > 1000 || strings.ContainsAny(path, " \r\n") {
			return // no longer one request line
		}
		for name, addr := range gateways {
			resp, body := getVerbatim(t, addr, "/"+path)
			by := resp.Header.Get("X-Route")
			alias := by == "alias" || strings.HasPrefix(route.Path("/"+path), "/strip/")
			if resp.StatusCode == http.StatusOK && (body == "private" || body != by && !alias) {
				t.Errorf("%s: GET /%s took route %q and got a file of route %q", name, path, by, body)
			}
		}
	})
}

// The replica and the forward auth server see the path that was matched, whatever the client's
// protocol.
func TestTheMatchedPathIsForwarded(t *testing.T) {
	auth := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		w.WriteHeader(http.StatusUnauthorized)
		io.WriteString(w, req.Header.Get("X-Forwarded-Uri"))
	}))
	defer auth.Close()
	onText(t, func(t *testing.T, engine func(*Config)) {
		r, port := newQUICRig(t, engine)
		r.deploy(2, holdfast.Spec{Routes: []holdfast.Route{
			{Host: "shop.test", Port: port, TLS: local()},
			{Host: "shop.test", Port: port, PathPrefix: "/api", Strip: true},
			{Host: "shop.test", Port: port, PathPrefix: "/admin", Auth: &holdfast.Auth{Forward: &holdfast.ForwardAuth{URL: auth.URL}}},
		}})
		r.serve(2, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) { io.WriteString(w, req.RequestURI) }))
		for proto, c := range map[string]*http.Client{"HTTP/1.1": r.https("http/1.1"), "HTTP/2": r.https("h2"), "HTTP/3": r.http3()} {
			for path, want := range map[string]string{
				"/admin/../x?a=/../": "200 /x?a=/../", "/api/../api/x": "200 /x", "/api//a%2Fb": "200 //a%2Fb", "/x/../%61dmin/y": "401 /admin/y",
				"//admin/x": "400 ambiguous path", "/admin%2fx": "400 ambiguous path", "/a/..%2fadmin/x": "400 ambiguous path", "/Admin": "400 ambiguous path",
				"/api/admin/x": "400 ambiguous path",
			} {
				resp, body := r.ask(c, "https://shop.test"+path)
				if got, _, _ := strings.Cut(fmt.Sprint(resp.StatusCode, " ", body), ":"); got != want {
					t.Errorf("%s, GET %s: %s, want %s", proto, path, got, want)
				}
			}
		}
	})
}

func TestClientsCannotSetOrRemoveIdentityHeaders(t *testing.T) {
	onText(t, func(t *testing.T, engine func(*Config)) {
		r, port, published := newRig(t, engine), testenv.Port(t), testenv.Port(t)
		keys := r.putFile("keys", "robot:{SHA256}"+sha256Of("key")+"\n")
		r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{
			{Port: port},
			{Port: port, PathPrefix: "/admin", Auth: &holdfast.Auth{APIKeys: &holdfast.APIKeyAuth{Keys: keys, Header: "X-Api-Key"}}},
			{Port: port, PathPrefix: "/sso", Auth: &holdfast.Auth{Forward: &holdfast.ForwardAuth{Headers: []string{"Remote_User", "Authorization"}}}},
		}, Ports: []holdfast.Port{{Target: port, Published: published, Protocol: "tcp", Mode: "ingress"}}})
		r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) { req.Header.Write(w) }))
		check := func(line, want string, more ...string) {
			t.Helper()
			_, body := r.ask(line, append(more, "X-Forwarded-User: forged", "X_Forwarded.User: forged", "Remote_User: forged",
				"Remote-User: forged", "X-Original-URL: /forged", "Authorization: own")...)
			if strings.Contains(body, "forged") || !strings.Contains(body, want) {
				t.Errorf("%s at %s: want %q and nothing forged, the replica saw:\n%s", line, r.addr, want, body)
			}
		}
		check("GET /", "Authorization: own")
		check("GET /admin", "X-Forwarded-User: robot", "X-Api-Key: key", "Connection: X-Forwarded-User, X-Hop", "X-Hop: forged")
		r.addr = fmt.Sprint("127.0.0.1:", published)
		check("GET /admin", "Authorization: own")
	})
}

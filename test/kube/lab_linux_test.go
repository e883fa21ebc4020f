package kube

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/vishvananda/netns"

	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/testenv"
)

var (
	kubernetesBin = flag.String("kubernetes", "", "directory with the programs of Kubernetes, etcd, CoreDNS and Traefik; `make run SUITE=kube`")
	namedCluster  = flag.String("cluster", "", "kubeconfig file of a cluster to use instead of the lab; the tests create and delete namespaces there")
	namedRegistry = flag.String("registry", "", "REGISTRY/PATH that this machine can push to and the nodes of -cluster can pull from")
)

var scenarios = []struct {
	name string
	run  func(lab)
}{
	{"export-pitfalls", testPitfalls},
	{"export-superseded", testSuperseded},
	{"export-postcards", testPostcards},
	{"export-routes", testRoutes},
	{"export-examples", testExamples},
	{"engine-smoke", testSmoke},
	{"engine-commands", func(l lab) { testCommands(l.install()) }},
	{"native-commands", func(l lab) { l.needsLab(); testCommands(native(l.T)) }},
	{"engine-migration", testMigration},
	{"engine-database", func(l lab) { testDatabaseCommands(l.withServers(l.install())) }},
	{"engine-console", testConsole},
	{"engine-updates", testUpdates},
	{"engine-errors", testErrors},
	{"engine-deletions", testDeletions},
	{"engine-examples", testEngineExamples},
	{"engine-node-loss", testNodeLoss},
	{"engine-install", testInstall},
}

func TestKubernetes(t *testing.T) { startLab(t).runScenarios() }

func (l lab) runScenarios() {
	for _, s := range scenarios {
		l.Run(s.name, func(t *testing.T) {
			if strings.HasPrefix(s.name, "export-") {
				l.on(t).needsLab()
			}
			s.run(l.on(t))
		})
	}
}

func TestMain(m *testing.M) { netlab.Main(m) }

// lab is a cluster, and a registry that stands in for all public ones.
type lab struct {
	*testing.T
	kubeconfig string
	pushTo     string // REGISTRY/PATH, as the nodes name it
	config     string // the CLI's configuration directory
	// The rest is unset for a named cluster.
	dir      string
	network  netns.NsHandle // of the control machine
	registry string         // HOST:PORT on the host
	env      []string       // makes programs on the host use that registry for docker.io and registry.example
}

func startLab(t *testing.T) lab {
	if *kubernetesBin == "" {
		t.Skip("it needs Kubernetes: make run SUITE=kube")
	}
	if *namedCluster != "" {
		return useCluster(t)
	}
	testenv.Root(t)
	t.Setenv("PATH", os.Getenv("PATH")+":"+*kubernetesBin)
	l := lab{T: t, dir: filepath.Join(t.TempDir(), "lab")}
	l.kubeconfig, l.pushTo, l.config = filepath.Join(l.dir, "pki/admin.conf"), "10.99.0.1:5000/me", t.TempDir()
	t.Cleanup(func() { l.must(exec.Command("./lab.sh", "down", l.dir)) })
	up := exec.Command("./lab.sh", "up", l.dir)
	up.Env = append(os.Environ(), "PATH="+*kubernetesBin+":"+os.Getenv("PATH")) // its etcd, not Debian's
	t.Log(l.must(up))
	text, _ := os.ReadFile(filepath.Join(l.dir, "control/pid"))
	pid, err := strconv.Atoi(strings.Fields(string(text))[0])
	l.check(err)
	l.network, err = netns.GetFromPid(pid)
	l.check(err)
	t.Cleanup(func() { l.network.Close() })
	l.serveRegistry()
	l.pushTools()
	return l
}

// useCluster returns the cluster of -cluster, which must have none of the tests' namespaces.
func useCluster(t *testing.T) lab {
	l := lab{T: t, kubeconfig: *namedCluster, pushTo: *namedRegistry, config: t.TempDir()}
	if l.pushTo == "" {
		t.Fatal("-cluster needs -registry")
	}
	const used = namespace + " servers bank arcade shop postcards"
	if taken := l.kubectl("get namespaces --ignore-not-found -o name " + used); taken != "" {
		t.Fatalf("the tests would delete what exists already:\n%s", taken)
	}
	t.Cleanup(func() {
		l.install().run("kube uninstall --force --delete-data -n " + namespace)
		l.kubectl("delete namespaces --ignore-not-found " + used)
	})
	return l
}

func (l lab) needsLab() {
	if l.dir == "" {
		l.Skip("it needs the lab's nodes or registry")
	}
}

// on returns l for a subtest.
func (l lab) on(t *testing.T) lab {
	l.T = t
	return l
}

func (l lab) check(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

// try runs cmd and returns its standard output. The error contains its standard error.
func try(cmd *exec.Cmd) (string, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", cmd, err, out, &stderr)
	}
	return string(out), err
}

func (l lab) must(cmd *exec.Cmd) string {
	l.Helper()
	out, err := try(cmd)
	l.check(err)
	return out
}

// command returns a command in the cluster's network, with its kubeconfig. program is a path, or a name in -kubernetes.
func (l lab) command(program string, args ...string) *exec.Cmd {
	if !filepath.IsAbs(program) {
		program = filepath.Join(*kubernetesBin, program)
	}
	cmd := exec.Command(program, args...)
	if l.dir != "" {
		cmd = exec.Command("nsenter", append([]string{fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), l.network)}, cmd.Args...)...)
	}
	cmd.Env = []string{"KUBECONFIG=" + l.kubeconfig, "HOME=" + l.config, "PATH=" + os.Getenv("PATH")}
	return cmd
}

// kubectl runs kubectl with the words of args.
func (l lab) kubectl(args string, more ...string) string {
	l.Helper()
	return l.must(l.command("kubectl", append(strings.Fields(args), more...)...))
}

// apply pipes manifests to kubectl apply, which must neither fail nor warn.
func (l lab) apply(manifests string, flags ...string) string {
	l.Helper()
	cmd := l.command("kubectl", append([]string{"apply", "--validate=strict", "--warnings-as-errors", "-f", "-"}, flags...)...)
	cmd.Stdin = strings.NewReader(manifests)
	return l.must(cmd)
}

func eventually(t *testing.T, what string, ask func() error) {
	t.Helper()
	for deadline := time.Now().Add(4 * time.Minute); ; time.Sleep(500 * time.Millisecond) {
		err := ask()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: %v", what, err)
		}
	}
}

// inNetwork runs open in the cluster's network, where its socket then stays.
func inNetwork[S any](l lab, open func() (S, error)) (socket S, err error) {
	if l.dir == "" {
		return open()
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked: the thread ends in the other namespace
		if err = netns.Set(l.network); err == nil {
			socket, err = open()
		}
	}()
	<-done
	return socket, err
}

// client returns an HTTP client that sends all requests to one address in the cluster's network.
func (l lab) client(address string) *http.Client {
	return &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
		return inNetwork(l, func() (net.Conn, error) { return net.DialTimeout("tcp", address, 5*time.Second) })
	}}}
}

// serveRegistry serves one registry to the nodes, and through an HTTPS proxy to programs on the host.
func (l *lab) serveRegistry() {
	blobs := registry.New(registry.WithBlobHandler(registry.NewDiskBlobHandler(l.TempDir())), registry.Logger(log.New(io.Discard, "", 0)))
	inside, err := inNetwork(*l, func() (net.Listener, error) { return net.Listen("tcp4", ":5000") })
	l.check(err)
	go http.Serve(inside, blobs)

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	l.check(err)
	template := &x509.Certificate{DNSNames: []string{"docker.io", "*.docker.io", "registry.example"}, NotAfter: time.Now().Add(24 * time.Hour)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	l.check(err)
	plain, secure := httptest.NewServer(blobs), httptest.NewUnstartedServer(blobs)
	secure.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: key}}}
	secure.StartTLS()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		server, err := net.Dial("tcp", secure.Listener.Addr().String())
		if err != nil {
			return
		}
		defer server.Close()
		client, _, _ := http.NewResponseController(w).Hijack()
		defer client.Close()
		io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
		go io.Copy(client, server)
		io.Copy(server, client)
	}))
	l.Cleanup(func() { inside.Close(); proxy.Close(); secure.Close(); plain.Close() })

	trusted := filepath.Join(l.publicDir(), "registry.pem")
	l.check(os.WriteFile(trusted, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o644))
	l.registry, l.env = plain.Listener.Addr().String(), []string{"HTTPS_PROXY=" + proxy.URL, "NO_PROXY=localhost", "SSL_CERT_FILE=" + trusted}
}

// publicDir returns a temporary directory that all users can read.
func (l lab) publicDir() string {
	dir, err := os.MkdirTemp("", "hfkube")
	l.check(err)
	l.Cleanup(func() { os.RemoveAll(dir) })
	l.check(os.Chmod(dir, 0o755))
	return dir
}

// push stores img under the repository and tag of ref.
func (l lab) push(ref string, img v1.Image) {
	l.Helper()
	public, err := name.NewTag(ref)
	l.check(err)
	local, err := name.NewTag(l.registry + "/" + public.RepositoryStr() + ":" + public.TagStr())
	l.check(err)
	l.check(remote.Write(local, img))
}

// pushTools pushes stand-ins for the public images that Kubernetes and the manifests need.
func (l lab) pushTools() {
	busybox := testenv.Program(l, "busybox")
	l.push("registry.k8s.io/pause:3.10", l.imageOf(testenv.Program(l, "catatonit"), nil, "/bin/catatonit", "-P"))
	l.push(render.DefaultBusyBoxImage, l.imageOf(busybox, strings.Fields(l.must(exec.Command(busybox, "--list")))))
	l.push(render.DefaultKubectlImage, l.imageOf(filepath.Join(*kubernetesBin, "kubectl"), nil, "/bin/kubectl"))
}

// imageOf returns an image with a program that needs no libraries, and links to it, in /bin.
func (l lab) imageOf(program string, links []string, entrypoint ...string) v1.Image {
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	add := func(name string, data []byte) {
		l.check(w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(data))}))
		w.Write(data)
	}
	data, err := os.ReadFile(program)
	l.check(err)
	add("bin/"+filepath.Base(program), data)
	loaders, _ := filepath.Glob("/lib*/ld-linux*") // for a position-independent program
	for _, loader := range loaders {
		data, err := os.ReadFile(loader)
		l.check(err)
		add(loader[1:], data)
	}
	add("etc/passwd", []byte("root:x:0:0::/:/bin/sh\nwww:x:33:33::/:/bin/sh\n"))
	l.check(w.WriteHeader(&tar.Header{Name: "srv/owned/", Typeflag: tar.TypeDir, Mode: 0o750, Uid: 33, Gid: 33}))
	add("srv/owned/seed", []byte("from the image\n"))
	for _, link := range links {
		if link != filepath.Base(program) {
			l.check(w.WriteHeader(&tar.Header{Name: "bin/" + link, Typeflag: tar.TypeSymlink, Linkname: filepath.Base(program)}))
		}
	}
	l.check(w.Close())
	base, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"}, Config: v1.Config{Entrypoint: entrypoint, Env: []string{"PATH=/bin"}},
	})
	l.check(err)
	img, err := mutate.AppendLayers(base, static.NewLayer(layer.Bytes(), types.DockerUncompressedLayer))
	l.check(err)
	return img
}

// export runs holdfast kube export in dir, and returns the manifests.
func (l lab) export(dir string, flags ...string) string {
	l.Helper()
	return l.must(l.exportCommand(dir, flags...))
}

func (l lab) exportCommand(dir string, flags ...string) *exec.Cmd {
	cmd := exec.Command(netlab.Binary(l), append([]string{"kube", "export"}, flags...)...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), l.env...)
	return cmd
}

// deploy applies an app's manifests, and waits until its workloads are ready. A failed test logs their state.
func (l lab) deploy(namespace, manifests string) {
	l.Helper()
	l.Cleanup(func() {
		if l.Failed() {
			l.Log(l.kubectl("get pods -n "+namespace), l.kubectl("get events --field-selector type=Warning -n "+namespace))
			logs, err := try(l.command("kubectl", "logs", "-n", namespace, "-l", "app.kubernetes.io/part-of", "--all-containers", "--prefix", "--ignore-errors"))
			l.Log(logs, err)
		}
	})
	l.apply(manifests)
	l.awaitRollouts(namespace)
}

func (l lab) awaitRollouts(namespace string) {
	l.Helper()
	l.kubectl("rollout status deployments,statefulsets --timeout=4m -n " + namespace)
}

// published returns a client of a service's first published port, through a node that runs it.
func (l lab) published(namespace, service string) *http.Client {
	node := l.kubectl("get pods -o jsonpath={.items[0].status.hostIP} -n "+namespace, "-l", "app.kubernetes.io/name="+service)
	return l.client(node + ":" + l.kubectl("get service -o jsonpath={.spec.ports[0].nodePort} -n "+namespace, service+"-public"))
}

// expect waits until a GET of url returns a body that contains want.
func (l lab) expect(client *http.Client, url, want string) {
	l.Helper()
	eventually(l.T, "GET "+url, func() error {
		ctx, cancel := context.WithTimeout(l.Context(), 10*time.Second)
		defer cancel()
		req, _ := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		resp, err := client.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if !strings.Contains(string(body), want) {
			return cmp.Or(err, fmt.Errorf("status %d, without %q: %s", resp.StatusCode, want, body))
		}
		return nil
	})
}

package build

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// nodeDir is where the program is in its image.
const nodeDir = "app"

// nodeConfig runs the main file of package.json. The entrypoint is node and the command is ".", so
// a service's command can select another file.
var nodeConfig = v1.Config{
	Entrypoint: []string{"node"}, Cmd: []string{"."}, User: nonroot, WorkingDir: "/" + nodeDir,
	Env: append(slices.Clone(debianConfig.Env), "HOME=/tmp", "NODE_ENV=production", "SSL_CERT_FILE=/"+caFile),
}

// node builds a two-layer image: Debian's nodejs, shared by all programs, and the program's
// directory with the dependencies that npm installs in a copy of it. The tag depends on names and
// contents, not timestamps. npm does not run if the tag is cached.
func (b *builder) node(ctx context.Context, repo string, src holdfast.NodeSource) (Result, error) {
	host, err := readHost("/")
	if err != nil {
		return Result{}, err
	}
	base := holdfast.DebianSource{Packages: []string{"nodejs"}, Suite: src.Suite, Users: map[string]int{"nonroot": 65532}}
	if err := checkDebian(&base, host); err != nil {
		return Result{}, err
	}
	packages := debianKey(base, nil)
	work, err := os.MkdirTemp(b.CacheDir, "node-*")
	if err != nil {
		return Result{}, err
	}
	defer os.RemoveAll(work)
	program, err := copyProgram(src.Dir, work)
	if err != nil {
		return Result{}, fmt.Errorf("copy Node.js program %s: %w", src.Dir, err)
	}
	trusted := certificates()
	tag := key("node", packages, nodeConfig, program, trusted)
	return b.cached(repo, tag, func(out string) error {
		if err := b.npm(ctx, src.Dir, work); err != nil {
			return err
		}
		files := func(w io.Writer) error { return writeNodeLayer(w, work, trusted) }
		return b.onPackages(ctx, repo, base, files, nodeConfig, out)
	})
}

// copyProgram copies the program from one directory to another and returns a digest of its names,
// contents and executable bits. It first validates package.json, package-lock.json and the file
// that `node .` would run.
func copyProgram(from, to string) (digest string, err error) {
	root, err := os.OpenRoot(from)
	if err != nil {
		return "", holdfast.Errorf(holdfast.ErrInvalid, "%w", err)
	}
	defer root.Close()
	if err := checkProgram(root); err != nil {
		return "", err
	}
	c := programCopy{from: root, to: to, digest: sha256.New()}
	if err := fs.WalkDir(root.FS(), ".", c.visit); err != nil {
		return "", err
	}
	return hex.EncodeToString(c.digest.Sum(nil)), nil
}

func checkProgram(root *os.Root) error {
	if _, err := root.Stat("package-lock.json"); err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "%w: run npm install to create it, and keep it with the program", err)
	}
	data, err := root.ReadFile("package.json")
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "%w: run npm init to create it", err)
	}
	var p struct{ Main string }
	if err := json.Unmarshal(data, &p); err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "read package.json: %w", err)
	}
	main := cmp.Or(p.Main, "index.js")
	for _, name := range []string{main, main + ".js", path.Join(main, "index.js")} {
		if info, err := root.Stat(path.Clean(name)); err == nil && info.Mode().IsRegular() {
			return nil
		}
	}
	if p.Main == "" {
		return holdfast.Errorf(holdfast.ErrInvalid, `package.json has no entry point: add "main": "server.js", using the name of your main file`)
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "package.json names %s as main, which does not exist: build it, or set main to the program's entry point", p.Main)
}

// notCopied lists the names excluded from images at any depth: npm's output and the user's private
// files.
var notCopied = []string{"node_modules", ".git", ".env"}

type programCopy struct {
	from   *os.Root
	to     string
	digest hash.Hash
}

func (c *programCopy) visit(name string, d fs.DirEntry, err error) error {
	if err != nil {
		return err
	}
	to := filepath.Join(c.to, name)
	switch {
	case slices.Contains(notCopied, d.Name()) && d.IsDir():
		return fs.SkipDir
	case slices.Contains(notCopied, d.Name()), name == ".":
		return nil
	case d.IsDir():
		fmt.Fprintf(c.digest, "%q is a folder\n", name)
		return os.Mkdir(to, 0o755)
	case d.Type() == fs.ModeSymlink:
		target, err := linkWithin(c.from, name)
		if err != nil {
			return err
		}
		fmt.Fprintf(c.digest, "%q leads to %q\n", name, target)
		return os.Symlink(target, to)
	case d.Type().IsRegular():
		return c.file(name, to)
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "%s is neither a file nor a directory: remove it", name)
}

func (c *programCopy) file(name, to string) error {
	in, err := c.from.Open(name)
	if err != nil {
		return err
	}
	defer in.Close()
	info, err := in.Stat()
	if err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, filePerm(info))
	if err != nil {
		return err
	}
	defer out.Close()
	fmt.Fprintf(c.digest, "%q is a file, %v\n", name, filePerm(info))
	n, err := io.Copy(io.MultiWriter(out, c.digest), in)
	if err != nil {
		return err
	}
	fmt.Fprintf(c.digest, "\n%d\n", n)
	if err := out.Close(); err != nil {
		return err
	}
	return os.Chtimes(to, info.ModTime(), info.ModTime())
}

// filePerm is a file's mode in the image, whatever the user's umask was.
func filePerm(info fs.FileInfo) fs.FileMode {
	if info.Mode()&0o111 != 0 {
		return 0o755
	}
	return 0o644
}

// linkWithin returns a symlink's target, which must be within root.
func linkWithin(root *os.Root, name string) (target string, err error) {
	if _, err := root.Stat(name); err != nil {
		return "", holdfast.Errorf(holdfast.ErrInvalid, "%s is a symlink that is broken or points outside the directory: replace it with its target: %w", name, err)
	}
	return root.Readlink(name)
}

// npmCode extracts the error code from npm's output.
var npmCode = regexp.MustCompile(`(?m)^npm (?:error|ERR!) code (\S+)$`)

// npmNetwork matches the codes of transient network errors.
var npmNetwork = regexp.MustCompile(`^(ECONN.*|ENOTFOUND|ETIMEDOUT|EAI_.*|E.*UNREACH|ERR_SOCKET_TIMEOUT|E5..)$`)

// npm installs the program's dependencies in work, a copy of dir. It does not run package scripts.
func (b *builder) npm(ctx context.Context, dir, work string) error {
	if _, err := exec.LookPath("npm"); err != nil {
		return holdfast.Errorf(holdfast.ErrUnsupported, "images of Node.js programs need npm: apt-get install npm")
	}
	cmd := exec.Command("npm", "ci", "--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier")
	cmd.Dir = work
	output, err := b.run(ctx, cmd)
	if err == nil {
		return nil
	}
	var code string
	if m := npmCode.FindStringSubmatch(strings.Join(output, "\n")); m != nil {
		code = m[1]
	}
	switch {
	case code == "EUSAGE":
		return holdfast.Errorf(holdfast.ErrInvalid, "package-lock.json in %s is out of sync with package.json: run npm install there", dir)
	case npmNetwork.MatchString(code):
		return holdfast.Errorf(holdfast.ErrUnavailable, "%w", err)
	}
	return err
}

// writeNodeLayer writes the program's layer after npm has run. The program's own files keep their
// modification times, which determine the ETags that it serves. Files in node_modules get the time
// of package-lock.json.
func writeNodeLayer(w io.Writer, dir string, trusted []byte) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	lock, err := root.Stat("package-lock.json")
	if err != nil {
		return err
	}
	p := programPacker{tar: tar.NewWriter(w), root: root, installed: lock.ModTime()}
	for at := range strings.SplitSeq("etc etc/ssl etc/ssl/certs "+nodeDir, " ") {
		if err := p.dir(at); err != nil {
			return err
		}
	}
	if trusted != nil {
		if err := writeEntry(p.tar, caFile, trusted); err != nil {
			return err
		}
	}
	if err := fs.WalkDir(root.FS(), ".", p.visit); err != nil {
		return err
	}
	return p.tar.Close()
}

type programPacker struct {
	tar       *tar.Writer
	root      *os.Root
	installed time.Time
}

func (p *programPacker) visit(name string, d fs.DirEntry, err error) error {
	to := path.Join(nodeDir, name)
	switch {
	case err != nil:
		return err
	case name == ".", name == ".npmrc": // .npmrc may contain registry credentials
		return nil
	case d.IsDir():
		return p.dir(to)
	case d.Type() == fs.ModeSymlink:
		target, err := linkWithin(p.root, name)
		if err != nil {
			return err
		}
		return p.tar.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: to, Linkname: target, Mode: 0o777})
	}
	return p.file(name, to)
}

func (p *programPacker) file(name, to string) error {
	f, err := p.root.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	modified := info.ModTime()
	if slices.Contains(strings.Split(name, "/"), "node_modules") {
		modified = p.installed
	}
	h := &tar.Header{Name: to, Mode: int64(filePerm(info)), Size: info.Size(), ModTime: modified.Truncate(time.Second)}
	if err := p.tar.WriteHeader(h); err != nil {
		return err
	}
	_, err = io.Copy(p.tar, f)
	return err
}

func (p *programPacker) dir(name string) error {
	return p.tar.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: 0o755})
}

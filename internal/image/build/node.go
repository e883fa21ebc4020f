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

	"github.com/holdfast/holdfast"
)

// nodeDir is where the program is in its image.
const nodeDir = "app"

// nodeConfig starts what package.json's main names. Node is the entry point and "." its argument, so that a service's
// command can name another file of the program.
var nodeConfig = v1.Config{
	Entrypoint: []string{"node"}, Cmd: []string{"."}, User: nonroot, WorkingDir: "/" + nodeDir,
	Env: append(slices.Clone(debianConfig.Env), "HOME=/tmp", "NODE_ENV=production", "SSL_CERT_FILE=/"+caFile),
}

// node makes an image of two layers: Debian's nodejs, which all programs share, and the program's folder with the packages
// that npm installs in a copy of it. The tag is made of names and contents, not of times. What has it is not asked of npm again.
func (b *builder) node(ctx context.Context, repo string, src holdfast.NodeSource) (Result, error) {
	host, err := readHost("/")
	if err != nil {
		return Result{}, err
	}
	base := holdfast.DebianSource{Packages: []string{"nodejs"}, Suite: src.Suite, Users: map[string]int{"nonroot": 65532}}
	if err := checkDebian(&base, host); err != nil {
		return Result{}, err
	}
	packages, err := debianKey(base, nil)
	if err != nil {
		return Result{}, err
	}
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
	tag, err := key("node", packages, nodeConfig, program, trusted)
	if err != nil {
		return Result{}, err
	}
	return b.cached(repo, tag, func(out string) error {
		if err := b.npm(ctx, src.Dir, work); err != nil {
			return err
		}
		files := func(w io.Writer) error { return writeNodeLayer(w, work, trusted) }
		return b.onPackages(ctx, repo, base, files, nodeConfig, out)
	})
}

// copyProgram copies the program at from to the folder to and returns the digest of what counts of it: names, contents, and
// whether files can be run. Of package.json and package-lock.json, and of what `node .` starts, it says what is wrong.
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
		return holdfast.Errorf(holdfast.ErrInvalid, "%w: npm install makes it, and it belongs to the program", err)
	}
	data, err := root.ReadFile("package.json")
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "%w: npm init makes it", err)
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
		return holdfast.Errorf(holdfast.ErrInvalid, `package.json does not say which file starts the program: add "main": "server.js", or whatever its name is`)
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "package.json names %s as main, which is not there: build it, or name the file that starts the program", p.Main)
}

// notCopied are names that stay out of images, wherever they are: what npm makes anew, and what is the user's own.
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
	return holdfast.Errorf(holdfast.ErrInvalid, "%s is neither a file nor a folder: take it out", name)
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

// linkWithin returns what a link leads to, which must be within root.
func linkWithin(root *os.Root, name string) (target string, err error) {
	if _, err := root.Stat(name); err != nil {
		return "", holdfast.Errorf(holdfast.ErrInvalid, "%s is a link that leads out of the folder, or to nothing: put there what it leads to: %w", name, err)
	}
	return root.Readlink(name)
}

// npmCode finds the kind of error in what npm says.
var npmCode = regexp.MustCompile(`(?m)^npm (?:error|ERR!) code (\S+)$`)

// npmNetwork are the kinds that another try may not meet.
var npmNetwork = regexp.MustCompile(`^(ECONN.*|ENOTFOUND|ETIMEDOUT|EAI_.*|E.*UNREACH|ERR_SOCKET_TIMEOUT|E5..)$`)

// npm installs the packages of the program in work, a copy of dir's. No package's scripts are run.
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
		return holdfast.Errorf(holdfast.ErrInvalid, "package-lock.json in %s is not in step with package.json: run npm install there", dir)
	case npmNetwork.MatchString(code):
		return holdfast.Errorf(holdfast.ErrUnavailable, "%w", err)
	}
	return err
}

// writeNodeLayer writes the layer of the program that npm was run in. Its own files keep their times, which make the ETags
// of what it serves; packages' files, which npm has just written, have the time of package-lock.json.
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
	p := programPacking{tar: tar.NewWriter(w), root: root, installed: lock.ModTime()}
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

type programPacking struct {
	tar       *tar.Writer
	root      *os.Root
	installed time.Time
}

func (p *programPacking) visit(name string, d fs.DirEntry, err error) error {
	to := path.Join(nodeDir, name)
	switch {
	case err != nil:
		return err
	case name == ".", name == ".npmrc": // which has the user's way into registries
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

func (p *programPacking) file(name, to string) error {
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

func (p *programPacking) dir(name string) error {
	return p.tar.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: 0o755})
}

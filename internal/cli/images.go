package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// parallelImages is how many images are got at a time: builds use all cores by themselves.
const parallelImages = 4

// images gets all that the app's services need, their own images and those of hooks and mounts, and pins each reference
// to a digest. Equal images are got once.
func (a *app) images(ctx context.Context, screen *live, p *compose.Project, f upFlags) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	slots := make(chan struct{}, cmp.Or(max(a.most, 0), parallelImages))
	needs := imageNeeds(p)
	for _, key := range sortedKeys(needs) {
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			if ctx.Err() != nil {
				return
			}
			pinned, err := a.image(ctx, screen, p, needs[key], f)
			if err != nil {
				cancel(err)
				return
			}
			for _, ref := range needs[key].refs {
				*ref = pinned
			}
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}

// need is one image that services need.
type need struct {
	service string // the first that needs it
	policy  string
	source  *holdfast.ImageSource // nil: from a registry
	ref     string
	refs    []*string // where its reference stands in the deployment
}

// imageNeeds lists the images of a deployment by what tells them apart. A hook or mount that names the image of a
// service that is built means that one.
func imageNeeds(p *compose.Project) map[string]*need {
	needs := map[string]*need{}
	built := map[string]string{} // reference in the file → key
	specs := p.Deployment.Services
	for i := range specs {
		if src, ok := p.Sources[specs[i].Name]; ok {
			key := sourceKey(src)
			if needs[key] == nil {
				needs[key] = &need{service: specs[i].Name, source: &src}
			}
			built[specs[i].Image] = key
		}
	}
	for i := range specs {
		for j, ref := range specs[i].ImageRefs() {
			key := *ref
			if src, ok := p.Sources[specs[i].Name]; ok && j == 0 {
				key = sourceKey(src)
			} else if b := built[*ref]; b != "" {
				key = b
			}
			if needs[key] == nil {
				needs[key] = &need{service: specs[i].Name, policy: specs[i].PullPolicy, ref: *ref}
			}
			needs[key].refs = append(needs[key].refs, ref)
		}
	}
	return needs
}

// sourceKey is the same for services whose images are made in the same way and have the same name.
func sourceKey(src holdfast.ImageSource) string {
	text, err := json.Marshal(src)
	if err != nil {
		panic(err) // it is plain data
	}
	return "source " + src.Ref + " " + string(text)
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// image gets one image and returns its pinned reference.
func (a *app) image(ctx context.Context, screen *live, p *compose.Project, n *need, f upFlags) (string, error) {
	if n.source != nil && !f.noBuild {
		return a.buildImage(ctx, screen, n.service, *n.source, f)
	}
	if n.source != nil {
		img, err := a.kept(ctx, n.source.Name, f)
		if errors.Is(err, holdfast.ErrNotFound) {
			err = holdfast.Errorf(holdfast.ErrNotFound, "service %s: its image has not been built yet: leave out --no-build", n.service)
		}
		return pinned(n.source.Name, img), err
	}
	if f.dryRun || n.policy == "never" {
		return n.ref, nil // nothing to pull; the server resolves it
	}
	return a.pullImage(ctx, screen, n)
}

// pinned names img by digest under the name that the user gave it.
func pinned(ref string, img api.Image) string {
	if img.Digest == "" || strings.Contains(ref, "@") {
		return ref
	}
	return ref + "@" + img.Digest
}

// pullImage pulls what a service needs. It is held until the service's release is stored.
func (a *app) pullImage(ctx context.Context, screen *live, n *need) (string, error) {
	opt := api.PullOptions{Policy: n.policy, Hold: true}
	if _, err := a.api().Image(ctx, n.ref); err == nil && (n.policy == "" || n.policy == "missing") {
		img, err := a.api().Pull(ctx, n.ref, opt, func(api.PullProgress) {})
		return pinned(n.ref, img), err
	}
	img, err := a.pull(ctx, screen, n.ref, opt, func(err error) error { return fmt.Errorf("service %s: %w", n.service, err) })
	return pinned(n.ref, img), err
}

// pull pulls one image as a job on the screen, with the user's credentials. explain is told of an error.
func (a *app) pull(ctx context.Context, screen *live, ref string, opt api.PullOptions, explain func(error) error) (api.Image, error) {
	change := screen.start("pull " + ref)
	opt.Auth = a.credentials(ctx, ref)
	layers := map[string]api.PullProgress{}
	img, err := a.api().Pull(ctx, ref, opt, func(p api.PullProgress) {
		change(func(j *job) {
			layers[p.Layer] = p
			j.detail, j.current, j.total = pullState(layers, p)
		})
	})
	if err != nil {
		err = explain(err)
	}
	screen.finish(change, size(img.SizeBytes), jobError(ctx, err))
	return img, err
}

// credentials are what the user has for ref's registry. When they cannot be read, the pull goes on without: it may need
// none, and the agent may have its own.
func (a *app) credentials(ctx context.Context, ref string) api.RegistryAuth {
	if a.Credentials == nil {
		return api.RegistryAuth{}
	}
	auth, err := a.Credentials(ctx, ref)
	if err != nil {
		a.note("%s pull %s without your credentials: %v", a.errStyle().yellow("note:"), ref, err)
		return api.RegistryAuth{}
	}
	return auth
}

// pullState sums up the layers: the last step, bytes there and bytes in all.
func pullState(layers map[string]api.PullProgress, last api.PullProgress) (detail string, current, total int64) {
	for id, l := range layers {
		if id != "" {
			current += l.Bytes
			total += l.Total
		}
	}
	return strings.TrimSpace(last.Phase + " " + last.Detail), current, total
}

// buildImage builds an image and sends it to the agent, unless the agent has it.
func (a *app) buildImage(ctx context.Context, screen *live, service string, src holdfast.ImageSource, f upFlags) (string, error) {
	change := screen.start("build " + service)
	img, detail, err := a.buildAndImport(ctx, src, f, change)
	if err != nil {
		err = fmt.Errorf("service %s: %w", service, err)
	}
	screen.finish(change, detail, jobError(ctx, err))
	return img, err
}

func (a *app) buildAndImport(ctx context.Context, src holdfast.ImageSource, f upFlags, change func(func(*job))) (ref, detail string, err error) {
	arch, err := a.clusterArch(ctx)
	if err != nil {
		return "", "", err
	}
	built, err := a.Build(ctx, src, BuildOptions{
		Arch:     arch,
		Always:   f.build,
		Digest:   a.digest,
		Registry: a.registry(ctx),
		Progress: func(line string) { change(func(j *job) { j.detail = line }) },
	})
	if err != nil {
		return "", "", err
	}
	var img api.Image
	if built.Tar == nil {
		detail = "unchanged"
		img, err = a.kept(ctx, built.Ref, f)
	} else {
		img, err = a.sendImage(ctx, built.Ref, !f.dryRun, built.Tar, change)
		detail, err = size(img.SizeBytes), errors.Join(err, built.Tar.Close())
	}
	if err == nil && !f.dryRun {
		err = a.tag(ctx, img, src.Names())
	}
	return pinned(built.Ref, img), detail, err
}

// kept is an image that the agent has; unless nothing is to be deployed it is held until a release names it.
func (a *app) kept(ctx context.Context, ref string, f upFlags) (api.Image, error) {
	if f.dryRun {
		return a.api().Image(ctx, ref)
	}
	return a.api().Pull(ctx, ref, api.PullOptions{Policy: "never", Hold: true}, func(api.PullProgress) {})
}

// tag gives an image the names that it lacks.
func (a *app) tag(ctx context.Context, img api.Image, names []string) error {
	for _, name := range names {
		digest, err := a.digest(ctx, name)
		if err == nil && digest != img.Digest {
			err = a.api().Tag(ctx, img.Name, name)
		}
		if err != nil {
			return fmt.Errorf("tag image as %s: %w", name, err)
		}
	}
	return nil
}

// uploadAttempts is how often sendImage tries. Its pauses double from one second, so together they last about reconnectFor.
const uploadAttempts = 6

// sendImage sends a tar to the agent and shows how far it has come. If the connection breaks, it starts again, unless the tar can
// be read only once. An agent closes remote connections when it restarts, or loses quorum for a moment.
func (a *app) sendImage(ctx context.Context, ref string, hold bool, tar io.Reader, change func(func(*job))) (api.Image, error) {
	whole := rereadable(tar)
	for attempt := 1; ; attempt++ {
		sent := &countingReader{r: tar, tell: func(n, total int64) {
			change(func(j *job) {
				j.detail, j.current, j.total = "sending it to the agent", n, total
				if n == total {
					j.detail, j.total = "unpacking", 0 // a bar that is full would look as if it hung
				}
			})
		}}
		if whole != nil { // the transport may still be reading the previous attempt's reader
			sent.r, sent.total = io.NewSectionReader(whole, 0, whole.Size()), whole.Size()
		}
		img, err := a.api().Import(ctx, ref, hold, sent)
		if !errors.Is(err, holdfast.ErrUnavailable) || attempt == 1 && !hold && !sent.began.Load() { // only a deployment waits for an agent
			return img, err
		}
		if whole == nil || attempt == uploadAttempts {
			return img, fmt.Errorf("the image upload was interrupted (check the network and holdfast node ls, then run the command again): %w", err)
		}
		change(func(j *job) { j.detail, j.total = "the upload was interrupted; trying again", 0 })
		if err := pause.For(ctx, time.Second<<(attempt-1)); err != nil {
			return img, err
		}
	}
}

// rereadable returns the unread part of r if r is a regular file or in memory, or else nil.
func rereadable(r io.Reader) *io.SectionReader {
	switch r := r.(type) {
	case *bytes.Reader:
		return io.NewSectionReader(r, r.Size()-int64(r.Len()), int64(r.Len()))
	case *os.File:
		info, err := r.Stat()
		if err != nil || !info.Mode().IsRegular() {
			return nil
		}
		if at, err := r.Seek(0, io.SeekCurrent); err == nil {
			return io.NewSectionReader(r, at, info.Size()-at)
		}
	}
	return nil
}

// countingReader tells how much was read, of how much; 0 when that is not known. It hides Close, and File's other
// methods, from the transport.
type countingReader struct {
	r        io.Reader
	n, total int64
	tell     func(n, total int64)
	began    atomic.Bool
}

func (c *countingReader) Read(p []byte) (int, error) {
	c.began.Store(true)
	n, err := c.r.Read(p)
	c.n += int64(n)
	c.tell(c.n, c.total)
	return n, err
}

// digest returns that of the agent's image ref, "" when it has none.
func (a *app) digest(ctx context.Context, ref string) (string, error) {
	img, err := a.api().Image(ctx, ref)
	if errors.Is(err, holdfast.ErrNotFound) {
		return "", nil
	}
	return img.Digest, err
}

// registry is where builders on this machine find the agent's images; "" when they cannot.
func (a *app) registry(ctx context.Context) string {
	if !a.agentIsLocal() {
		return ""
	}
	info, err := a.api().Info(ctx)
	if err != nil {
		return "" // what is asked next says what is wrong
	}
	return info.Registry
}

package image

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast"
)

// Peer is another node whose store is tried before the registry.
type Peer struct {
	Name      string
	URL       string // base URL of its Handler, without /v2
	Transport http.RoundTripper
}

// neverPull is the pull policy that never contacts a registry.
const neverPull = "never"

// headTimeout bounds the wait for peers to report whether they have an image.
const headTimeout = 2 * time.Second

// repository returns the peer's repository for ref. Downloads get one attempt, since there are
// other sources.
func (p Peer) repository(ref Ref) (*repository, error) {
	base, err := url.Parse(strings.TrimSuffix(p.URL, "/") + "/v2/" + ref.Path())
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "peer %s: %w", p.Name, err)
	}
	base.RawQuery = url.Values{"ns": {ref.Host()}}.Encode()
	return &repository{name: "node " + p.Name, client: &http.Client{Transport: p.Transport}, base: *base, attempts: 1}, nil
}

// sources lists where an image can be fetched: first the peers that have it, in the order they
// responded, then its registry. The registry login happens on first use.
type sources struct {
	peers    []*repository
	registry func(context.Context) (*repository, error) // nil if there is none
	log      func(source string, err error)

	mu   sync.Mutex
	repo *repository // the registry, after login
}

// sources returns the sources for ref. If ref has a digest, it queries all peers concurrently. Only
// the registry can resolve a tag.
func (s *Store) sources(ctx context.Context, ref Ref, opt PullOptions) *sources {
	src := &sources{log: func(source string, err error) {
		s.opt.Log.Info("image source failed, trying the next", "image", ref.String(), "not", source, "reason", err)
	}}
	if ref.Host() != LocalHost && opt.Policy != neverPull { // peers are tried regardless
		src.registry = func(ctx context.Context) (*repository, error) {
			return s.connect(ctx, registryHost(ref.Host()), ref.Path(), opt.Auth)
		}
	}
	if ref.Digest == "" || len(opt.Peers) == 0 {
		return src
	}
	ctx, cancel := context.WithTimeout(ctx, headTimeout)
	defer cancel()
	found := make(chan *repository, len(opt.Peers))
	var looks sync.WaitGroup
	for _, p := range opt.Peers {
		looks.Go(func() {
			if repo, err := p.repository(ref); err == nil {
				if has, _, _ := repo.head(ctx, ref.Digest); has {
					found <- repo
				}
			}
		})
	}
	looks.Wait()
	close(found)
	for repo := range found {
		src.peers = append(src.peers, repo)
	}
	return src
}

// importedHeader tells peers that an image was imported; see record.Imported.
const importedHeader = "Holdfast-Brought"

// head asks a peer whether it has an image and whether that was imported.
func (r *repository) head(ctx context.Context, digest string) (has, brought bool, err error) {
	u := r.base
	u.Path += "/manifests/" + digest
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, u.String(), nil)
	if err != nil {
		return false, false, err
	}
	resp, err := r.client.Do(req)
	if err != nil {
		return false, false, err
	}
	resp.Body.Close()
	return resp.StatusCode == http.StatusOK, resp.Header.Get(importedHeader) != "", nil
}

// IsImported reports whether a peer has ref as an imported or pushed image, which may not exist in
// any registry. ref must have a digest. An error means that a peer did not respond and no other
// peer has it as imported.
func IsImported(ctx context.Context, ref string, peers []Peer) (bool, error) {
	r, err := ParseRef(ref)
	if err != nil || r.Digest == "" {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, headTimeout)
	defer cancel()
	var silent error
	for _, p := range peers {
		repo, err := p.repository(r)
		if err != nil {
			return false, err
		}
		has, brought, err := repo.head(ctx, r.Digest)
		if has && brought {
			return true, nil
		}
		if err != nil {
			silent = fmt.Errorf("ask node %s for image %s: %w", p.Name, ref, err)
		}
	}
	return false, silent
}

// try calls get with each source until one succeeds. It starts at peer number first, which spreads
// an image's layers across peers. It stops on a full disk.
func (src *sources) try(ctx context.Context, first int, get func(*repository) error) error {
	var last error
	for i := range src.peers {
		repo := src.peers[(first+i)%len(src.peers)]
		if last = get(repo); last == nil || ctx.Err() != nil || isFull(last) {
			return last
		}
		src.log(repo.name, last)
	}
	if src.registry == nil {
		return cmp.Or(last, errNoSource)
	}
	repo, err := src.login(ctx)
	if err != nil {
		return err
	}
	return get(repo)
}

var errNoSource = holdfast.Errorf(holdfast.ErrNotFound, "it is not on any reachable node, and no registry has it: it was built or imported under this name")

func (src *sources) login(ctx context.Context) (*repository, error) {
	src.mu.Lock()
	defer src.mu.Unlock()
	if src.repo != nil {
		return src.repo, nil
	}
	repo, err := src.registry(ctx)
	if err != nil {
		return nil, err
	}
	src.repo = repo
	return repo, nil
}

// ReadOnly returns a read-only Handler, for other nodes.
func (s *Store) ReadOnly() http.Handler {
	inner := s.Handler(nil, nil)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			http.Error(w, fmt.Sprintf("%s: other nodes may only read", r.Method), http.StatusMethodNotAllowed)
			return
		}
		// A pull stores the manifest first, and records last whether the image was imported.
		if dir, digest := path.Split(r.URL.Path); path.Base(dir) == "manifests" && digestPattern.MatchString(digest) && !s.hasManifest(digest) {
			http.Error(w, digest+" is not in the store", http.StatusNotFound)
			return
		}
		inner.ServeHTTP(w, r)
	})
}

// hasManifest reports whether digest is the index or the manifest of a complete image.
func (s *Store) hasManifest(digest string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for top, rec := range s.idx.Images {
		if top == digest || rec.Manifest == digest {
			return true
		}
	}
	return false
}

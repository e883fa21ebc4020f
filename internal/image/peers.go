package image

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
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
		src.registry = func(ctx context.Context) (repo *repository, err error) {
			auth := opt.Auth
			if opt.Login != nil {
				if auth, err = opt.Login(ctx); err != nil {
					return nil, err
				}
			}
			err = s.unlessStalled(ctx, ref.Host(), func(ctx context.Context) (err error) {
				repo, err = s.connect(ctx, registryHost(ref.Host()), ref.Path(), auth)
				return err
			})
			return repo, err
		}
	}
	if ref.Digest != "" {
		offers, _ := askPeers(ctx, ref, opt.Peers) // the registry remains
		for _, o := range offers {
			src.peers = append(src.peers, o.repo)
		}
	}
	return src
}

const (
	importedHeader = "Holdfast-Brought" // tells peers that an image was imported; see record.Imported
	namedHeader    = "Holdfast-Named"   // tells peers when a tag was given to its image, in RFC 3339
)

// offer is a peer's response that it has an image.
type offer struct {
	repo     *repository
	digest   string
	imported bool
	named    time.Time // zero if unknown
}

// askPeers asks all peers concurrently for ref. It returns the offers in the order of their arrival, and an error if a peer did not
// respond.
func askPeers(ctx context.Context, ref Ref, peers []Peer) (offers []offer, silent error) {
	ctx, cancel := context.WithTimeout(ctx, headTimeout)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, p := range peers {
		asking.Go(func() {
			o, err := p.head(ctx, ref)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				silent = fmt.Errorf("ask node %s for image %s: %w", p.Name, ref, err)
			} else if o != nil {
				offers = append(offers, *o)
			}
		})
	}
	asking.Wait()
	return offers, silent
}

// head returns the peer's offer for ref, or nil if it does not have the image.
func (p Peer) head(ctx context.Context, ref Ref) (*offer, error) {
	repo, err := p.repository(ref)
	if err != nil {
		return nil, err
	}
	u := repo.base
	u.Path += "/manifests/" + cmp.Or(ref.Digest, ref.Tag)
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, u.String(), nil)
	if err != nil {
		return nil, err
	}
	resp, err := repo.client.Do(req)
	if err != nil {
		return nil, err
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, nil
	}
	named, _ := time.Parse(time.RFC3339Nano, resp.Header.Get(namedHeader)) // older versions send none
	return &offer{repo, resp.Header.Get("Docker-Content-Digest"), resp.Header.Get(importedHeader) != "", named}, nil
}

// IsImported reports whether a peer has ref as an imported or pushed image, which may not exist in
// any registry. ref must have a digest. An error means that a peer did not respond and no other
// peer has it as imported.
func IsImported(ctx context.Context, ref string, peers []Peer) (bool, error) {
	r, err := ParseRef(ref)
	if err != nil || r.Digest == "" {
		return false, err
	}
	offers, silent := askPeers(ctx, r, peers)
	if slices.ContainsFunc(offers, func(o offer) bool { return o.imported }) {
		return true, nil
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

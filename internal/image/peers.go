package image

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast"
)

// Peer is another node, whose store is asked before a registry is.
type Peer struct {
	Name      string
	URL       string // its Handler's: what is below it is /v2/…
	Transport http.RoundTripper
}

// neverPull is the policy that asks no registry.
const neverPull = "never"

// lookTimeout is how long a peer may take to tell whether it has an image.
const lookTimeout = 2 * time.Second

// repository is the peer's side of the repository of ref. It gets one try: there are others.
func (p Peer) repository(ref Ref) (*repository, error) {
	base, err := url.Parse(strings.TrimSuffix(p.URL, "/") + "/v2/" + ref.Path())
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "peer %s: %w", p.Name, err)
	}
	base.RawQuery = url.Values{"ns": {ref.Host()}}.Encode()
	return &repository{name: "node " + p.Name, client: &http.Client{Transport: p.Transport}, base: *base, attempts: 1}, nil
}

// sources are where the content of one image comes from: peers that have it, in the order in which they said so, and
// then its registry, which is logged in to when it is needed.
type sources struct {
	peers    []*repository
	registry func(context.Context) (*repository, error) // nil: there is none
	log      func(source string, err error)

	mu   sync.Mutex
	repo *repository // of the registry, once logged in
}

// sources asks all peers at once which of them have ref, if it is pinned: what else a name stands for only its registry
// knows.
func (s *Store) sources(ctx context.Context, ref Ref, opt PullOptions) *sources {
	src := &sources{log: func(source string, err error) {
		s.opt.Log.Info("image is taken from elsewhere", "image", ref.String(), "not", source, "reason", err)
	}}
	if ref.Host() != LocalHost && opt.Policy != neverPull { // nodes may be asked all the same
		src.registry = func(ctx context.Context) (*repository, error) {
			return s.connect(ctx, registryHost(ref.Host()), ref.Path(), opt.Auth)
		}
	}
	if ref.Digest == "" || len(opt.Peers) == 0 {
		return src
	}
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	found := make(chan *repository, len(opt.Peers))
	var looks sync.WaitGroup
	for _, p := range opt.Peers {
		looks.Go(func() {
			if repo, err := p.repository(ref); err == nil {
				if has, _, _ := repo.look(ctx, ref.Digest); has {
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

// broughtHeader tells other nodes that an image was brought; see record.
const broughtHeader = "Holdfast-Brought"

// look asks a peer whether it has an image, and whether that was brought.
func (r *repository) look(ctx context.Context, digest string) (has, brought bool, err error) {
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
	return resp.StatusCode == http.StatusOK, resp.Header.Get(broughtHeader) != "", nil
}

// IsBrought reports whether a peer has the image ref, which is pinned, by an import or a push, so that no registry need have it. An
// error says that one did not answer, and none of the others has.
func IsBrought(ctx context.Context, ref string, peers []Peer) (bool, error) {
	r, err := ParseRef(ref)
	if err != nil || r.Digest == "" {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	var silent error
	for _, p := range peers {
		repo, err := p.repository(r)
		if err != nil {
			return false, err
		}
		has, brought, err := repo.look(ctx, r.Digest)
		if has && brought {
			return true, nil
		}
		if err != nil {
			silent = fmt.Errorf("ask node %s for image %s: %w", p.Name, ref, err)
		}
	}
	return false, silent
}

// try calls get with one source after the other until it succeeds, beginning with peer number first, so that the parts
// of an image come from several. A full disk ends it: no source helps.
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
		return cmp.Or(last, errNowhere)
	}
	repo, err := src.login(ctx)
	if err != nil {
		return err
	}
	return get(repo)
}

var errNowhere = holdfast.Errorf(holdfast.ErrNotFound, "it is not in the store of any node that answers, and no registry has it: it was built or imported under this name")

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

// ReadOnly is Handler for other nodes: it serves what the store has and takes nothing.
func (s *Store) ReadOnly() http.Handler {
	inner := s.Handler(nil, nil)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			http.Error(w, fmt.Sprintf("%s: other nodes may only read", r.Method), http.StatusMethodNotAllowed)
			return
		}
		inner.ServeHTTP(w, r)
	})
}

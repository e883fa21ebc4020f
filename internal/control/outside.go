package control

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

// outside asks web servers and Prometheus for the values of external signals. Without any it asks nobody yet.
type outside struct {
	store *store.Store

	mu      sync.Mutex
	answers map[outsideKey]answer
	askers  map[outsideKey]context.CancelFunc
}

// answer is what a source told last, or why it did not.
type answer struct {
	value float64
	err   error
}

// outsideKey is what tells one external signal from others.
type outsideKey struct{ app, url, query string }

const (
	askEvery   = time.Second
	askTimeout = 2 * time.Second
)

// value returns what s, of a service of app, last answered; below 0 when it did not.
func (o *outside) value(app string, s *holdfast.Signal) float64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	if a, ok := o.answers[outsideKey{app, s.URL, s.Query}]; ok && a.err == nil {
		return a.value
	}
	return -1
}

// trouble returns why a signal of t is not known; nil when all are, or were not asked for yet.
func (o *outside) trouble(t *scaled) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i := range t.policy.Signals {
		s := &t.policy.Signals[i]
		if err := o.answers[outsideKey{t.app, s.URL, s.Query}].err; s.Kind == holdfast.External && err != nil {
			return err
		}
	}
	return nil
}

// follow begins to ask for the external signals of services, and ends those that are no more.
func (o *outside) follow(services map[string]*scaled) {
	wanted := map[outsideKey]bool{}
	for _, t := range services {
		for _, s := range t.policy.Signals {
			if s.Kind == holdfast.External {
				wanted[outsideKey{t.app, s.URL, s.Query}] = true
			}
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for key := range wanted {
		if o.askers[key] != nil {
			continue
		}
		if o.askers == nil {
			o.askers, o.answers = map[outsideKey]context.CancelFunc{}, map[outsideKey]answer{}
		}
		ctx, cancel := context.WithCancel(context.Background())
		o.askers[key] = cancel
		go o.keepAsking(ctx, key)
	}
	for key, cancel := range o.askers {
		if !wanted[key] {
			cancel()
			delete(o.askers, key)
			delete(o.answers, key)
		}
	}
}

func (o *outside) close() { o.follow(nil) }

func (o *outside) keepAsking(ctx context.Context, key outsideKey) {
	tick := time.NewTicker(askEvery)
	defer tick.Stop()
	client := clientOf(o.store, key.app)
	defer client.CloseIdleConnections()
	for ctx.Err() == nil {
		v, err := ask(ctx, client, key)
		o.set(ctx, key, answer{v, err})
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

func (o *outside) set(ctx context.Context, key outsideKey, a answer) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if ctx.Err() == nil {
		o.answers[key] = a
	}
}

// clientOf returns a client that reaches app's services by their names, as they reach each other, and all else as this
// machine does.
func clientOf(s *store.Store, app string) *http.Client {
	var dialer net.Dialer
	transport := &http.Transport{
		Proxy: func(r *http.Request) (*url.URL, error) {
			if _, inside := s.Snapshot().Services.Get(store.ServiceKey(app, r.URL.Hostname())); inside {
				return nil, nil
			}
			return http.ProxyFromEnvironment(r)
		},
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			host, port, err := net.SplitHostPort(addr)
			if err != nil {
				return nil, err
			}
			snap := s.Snapshot()
			if _, inside := snap.Services.Get(store.ServiceKey(app, host)); inside {
				at, ok := replicaOf(snap, app, host)
				if !ok {
					return nil, fmt.Errorf("no replica of service %s is ready", host)
				}
				addr = net.JoinHostPort(at.String(), port)
			}
			return dialer.DialContext(ctx, network, addr)
		},
	}
	return &http.Client{Transport: transport, CheckRedirect: checkRedirect}
}

// checkRedirect keeps a server from sending the agent to a clear-text address elsewhere, such as a loopback port of the node.
func checkRedirect(r *http.Request, via []*http.Request) error {
	first := via[0].URL
	if len(via) >= 10 || r.URL.Scheme != "https" && (first.Scheme == "https" || r.URL.Host != first.Host) {
		return http.ErrUseLastResponse
	}
	return nil
}

// replicaOf returns where the first ready replica of a service is reached.
func replicaOf(snap *store.Snapshot, app, service string) (netip.Addr, bool) {
	for id, st := range snap.Statuses.All("") {
		r, ok := snap.Replicas.Get(id)
		if !ok || !st.Ready || r.App != app || r.Service != service {
			continue
		}
		for _, network := range slices.Sorted(maps.Keys(r.Addresses)) {
			return r.Addresses[network], true
		}
		if node, ok := snap.Nodes.Get(r.Node); ok && node.Address.IsValid() { // it shares the machine's network
			return node.Address, true
		}
		return netip.AddrFrom4([4]byte{127, 0, 0, 1}), true
	}
	return netip.Addr{}, false
}

// ask reads one value. Errors name the server and no more of the address: there may be a secret in it.
func ask(ctx context.Context, client *http.Client, key outsideKey) (value float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	target := key.url
	if key.query != "" {
		target = strings.TrimSuffix(target, "/") + "/api/v1/query?query=" + url.QueryEscape(key.query)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return 0, errors.New("the url is none")
	}
	defer func() {
		if err != nil {
			err = fmt.Errorf("ask %s: %w", req.URL.Host, err)
		}
	}()
	resp, err := client.Do(req)
	if address := (*url.Error)(nil); errors.As(err, &address) {
		err = address.Err
	}
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	switch {
	case err != nil:
		return 0, err
	case resp.StatusCode != http.StatusOK:
		return 0, fmt.Errorf("it answers %s", resp.Status)
	case key.query != "":
		return promValue(body)
	}
	return plainValue(string(body))
}

func plainValue(text string) (float64, error) {
	v, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
	if err != nil || !(v >= 0 && v < 1e15) {
		return 0, fmt.Errorf("%.40q is not a number from 0 up", text)
	}
	return v, nil
}

// promValue reads the answer of an instant query (Prometheus' HTTP API, /api/v1/query): a scalar, or the sum of a vector;
// an empty vector is 0.
func promValue(body []byte) (float64, error) {
	var a struct {
		Status string
		Error  string
		Data   struct {
			ResultType string
			Result     json.RawMessage
		}
	}
	if err := json.Unmarshal(body, &a); err != nil {
		return 0, fmt.Errorf("read Prometheus' answer: %w", err)
	}
	if a.Status != "success" {
		return 0, fmt.Errorf("Prometheus says: %s", a.Error)
	}
	switch a.Data.ResultType {
	case "scalar":
		return promSample(a.Data.Result)
	case "vector":
		var list []struct{ Value json.RawMessage }
		if err := json.Unmarshal(a.Data.Result, &list); err != nil {
			return 0, fmt.Errorf("read Prometheus' vector: %w", err)
		}
		var sum float64
		for _, s := range list {
			v, err := promSample(s.Value)
			if err != nil {
				return 0, err
			}
			sum += v
		}
		return sum, nil
	}
	return 0, fmt.Errorf("the query gives a %s; it must give a scalar or a vector", a.Data.ResultType)
}

// promSample reads [time, "value"].
func promSample(raw json.RawMessage) (float64, error) {
	var pair [2]any
	if err := json.Unmarshal(raw, &pair); err != nil {
		return 0, fmt.Errorf("read Prometheus' sample: %w", err)
	}
	text, _ := pair[1].(string)
	return plainValue(text)
}

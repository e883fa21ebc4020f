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

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// externalMetrics polls HTTP endpoints and Prometheus for the values of external signals.
type externalMetrics struct {
	store *store.Store

	mu      sync.Mutex
	results map[metricKey]pollResult
	pollers map[metricKey]context.CancelFunc
}

// pollResult is the latest value or error from a source.
type pollResult struct {
	value float64
	err   error
}

// metricKey identifies an external signal.
type metricKey struct{ app, url, query string }

const (
	pollInterval   = time.Second
	requestTimeout = 2 * time.Second
)

// value returns the latest value of app's signal s, or a negative number if there is none.
func (o *externalMetrics) value(app string, s *holdfast.Signal) float64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	if a, ok := o.results[metricKey{app, s.URL, s.Query}]; ok && a.err == nil {
		return a.value
	}
	return -1
}

// lastError returns the error of one of t's signals, or nil if all succeeded or have not been
// polled yet.
func (o *externalMetrics) lastError(t *scaled) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i := range t.policy.Signals {
		s := &t.policy.Signals[i]
		if err := o.results[metricKey{t.app, s.URL, s.Query}].err; s.Kind == holdfast.External && err != nil {
			return err
		}
	}
	return nil
}

// follow starts polling the external signals of services, and stops polling all others.
func (o *externalMetrics) follow(services map[string]*scaled) {
	wanted := map[metricKey]bool{}
	for _, t := range services {
		for _, s := range t.policy.Signals {
			if s.Kind == holdfast.External {
				wanted[metricKey{t.app, s.URL, s.Query}] = true
			}
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for key := range wanted {
		if o.pollers[key] != nil {
			continue
		}
		if o.pollers == nil {
			o.pollers, o.results = map[metricKey]context.CancelFunc{}, map[metricKey]pollResult{}
		}
		ctx, cancel := context.WithCancel(context.Background())
		o.pollers[key] = cancel
		go o.poll(ctx, key)
	}
	for key, cancel := range o.pollers {
		if !wanted[key] {
			cancel()
			delete(o.pollers, key)
			delete(o.results, key)
		}
	}
}

func (o *externalMetrics) close() { o.follow(nil) }

func (o *externalMetrics) poll(ctx context.Context, key metricKey) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	client := clientOf(o.store, key.app)
	defer client.CloseIdleConnections()
	for ctx.Err() == nil {
		v, err := fetch(ctx, client, key)
		o.set(ctx, key, pollResult{v, err})
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

func (o *externalMetrics) set(ctx context.Context, key metricKey, a pollResult) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if ctx.Err() == nil {
		o.results[key] = a
	}
}

// clientOf returns an HTTP client that resolves the names of app's services to their replicas. It
// dials other hosts normally.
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

// checkRedirect keeps a server from redirecting the agent to another plain HTTP address, such as a
// loopback port on the node.
func checkRedirect(r *http.Request, via []*http.Request) error {
	first := via[0].URL
	if len(via) >= 10 || r.URL.Scheme != "https" && (first.Scheme == "https" || r.URL.Host != first.Host) {
		return http.ErrUseLastResponse
	}
	return nil
}

// replicaOf returns the address of the first ready replica of a service.
func replicaOf(snap *store.Snapshot, app, service string) (netip.Addr, bool) {
	for id, st := range snap.Statuses.All("") {
		r, ok := snap.Replicas.Get(id)
		if !ok || !st.Ready || r.App != app || r.Service != service {
			continue
		}
		for _, network := range slices.Sorted(maps.Keys(r.Addresses)) {
			return r.Addresses[network], true
		}
		if node, ok := snap.Nodes.Get(r.Node); ok && node.Address.IsValid() { // host networking
			return node.Address, true
		}
		return netip.AddrFrom4([4]byte{127, 0, 0, 1}), true
	}
	return netip.Addr{}, false
}

// fetch reads one value. Errors include only the host, because the rest of the URL may contain a
// secret.
func fetch(ctx context.Context, client *http.Client, key metricKey) (value float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	target := key.url
	if key.query != "" {
		target = strings.TrimSuffix(target, "/") + "/api/v1/query?query=" + url.QueryEscape(key.query)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return 0, errors.New("invalid URL")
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
		return 0, fmt.Errorf("unexpected status %s", resp.Status)
	case key.query != "":
		return promValue(body)
	}
	return plainValue(string(body))
}

func plainValue(text string) (float64, error) {
	v, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
	if err != nil || !(v >= 0 && v < 1e15) {
		return 0, fmt.Errorf("%.40q is not a non-negative number", text)
	}
	return v, nil
}

// promValue parses the response to an instant query (Prometheus HTTP API, /api/v1/query). It
// returns a scalar or the sum of a vector, which is 0 if the vector is empty.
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
		return 0, fmt.Errorf("read Prometheus response: %w", err)
	}
	if a.Status != "success" {
		return 0, fmt.Errorf("query Prometheus: %s", a.Error)
	}
	switch a.Data.ResultType {
	case "scalar":
		return promSample(a.Data.Result)
	case "vector":
		var list []struct{ Value json.RawMessage }
		if err := json.Unmarshal(a.Data.Result, &list); err != nil {
			return 0, fmt.Errorf("read Prometheus vector: %w", err)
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
	return 0, fmt.Errorf("the query returns a %s; it must return a scalar or a vector", a.Data.ResultType)
}

// promSample reads [time, "value"].
func promSample(raw json.RawMessage) (float64, error) {
	var pair [2]any
	if err := json.Unmarshal(raw, &pair); err != nil {
		return 0, fmt.Errorf("read Prometheus sample: %w", err)
	}
	text, _ := pair[1].(string)
	return plainValue(text)
}

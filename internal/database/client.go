package database

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Client is the agent's connection to one manager. It is not safe for concurrent use.
type Client struct {
	// Node, if set, makes the manager of any other member refuse the orders.
	Node string

	url       string
	transport *http.Transport
	seen      uint64
}

// NewClient returns a client of the manager at addr.
func NewClient(addr netip.AddrPort) *Client {
	return &Client{
		url:       "http://" + addr.String() + "/v1/sync",
		transport: &http.Transport{DisableCompression: true, MaxResponseHeaderBytes: 4 << 10},
	}
}

// Close releases the connection.
func (c *Client) Close() { c.transport.CloseIdleConnections() }

// Sync sends the orders and whether the node holds its lease. It returns the member's status as soon as that differs from
// the previous result, and after half a second otherwise. password is the database's.
func (c *Client) Sync(ctx context.Context, password string, o Orders, leased bool) (holdfast.MemberStatus, error) {
	body, err := json.Marshal(syncRequest{Node: c.Node, Orders: o, Leased: leased, Seen: c.seen})
	if err != nil {
		return holdfast.MemberStatus{}, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url, bytes.NewReader(body))
	if err != nil {
		return holdfast.MemberStatus{}, err
	}
	req.Header.Set("Authorization", "Bearer "+token(password))
	resp, err := c.transport.RoundTrip(req)
	if err != nil {
		return holdfast.MemberStatus{}, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return holdfast.MemberStatus{}, fmt.Errorf("the database manager returned status %d", resp.StatusCode)
	}
	got, err := decodeResponse(resp.Body, o)
	if err != nil {
		return holdfast.MemberStatus{}, err
	}
	c.seen = got.Sequence
	return got.Status, nil
}

// maxText limits each text of a status, in runes.
const maxText = 400

// decodeResponse reads a response to o. It comes from inside a container, so it is bounded and made printable.
func decodeResponse(r io.Reader, o Orders) (syncResponse, error) {
	var got syncResponse
	text, err := io.ReadAll(io.LimitReader(r, maxMessage))
	if err == nil {
		err = json.Unmarshal(text, &got)
	}
	if err != nil {
		return syncResponse{}, fmt.Errorf("read the database manager's status: %w", err)
	}
	st := &got.Status
	for _, text := range []*string{(*string)(&st.State), &st.Detail, &st.Warning, &st.Risk, &st.Backup.Error, &st.SystemID, &st.Version} {
		runes := slices.DeleteFunc([]rune(strings.ReplaceAll(*text, "\n", " ")), func(r rune) bool { return !unicode.IsPrint(r) })
		*text = string(runes[:min(len(runes), maxText)])
	}
	maps.DeleteFunc(st.Lag, func(node string, _ int64) bool { return !slices.Contains(o.Members, node) })
	return got, nil
}

// PeerPath is the prefix of the paths at which an engine serves other members.
const PeerPath = "/v1/peer/"

var peers = &http.Transport{DisableCompression: true, DialContext: (&net.Dialer{Timeout: 2 * time.Second}).DialContext}

// CallPeer posts body to a manager, without TLS. It returns an error unless the status is 200, and otherwise the caller
// closes the response's body.
func CallPeer(ctx context.Context, member netip.Addr, password, path string, body io.Reader) (*http.Response, error) {
	return post(ctx, peers, "http", member, password, path, body)
}

func post(ctx context.Context, via *http.Transport, scheme string, member netip.Addr, password, path string, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, scheme+"://"+netip.AddrPortFrom(member, ManagerPort).String()+path, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+token(password))
	resp, err := via.RoundTrip(req)
	if err != nil || resp.StatusCode == http.StatusOK {
		return resp, err
	}
	defer resp.Body.Close()
	reason, _ := io.ReadAll(io.LimitReader(resp.Body, maxText)) // a part will do
	return nil, errors.New(strings.TrimSpace(string(reason)))
}

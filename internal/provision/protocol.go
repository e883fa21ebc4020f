package provision

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Machine is the remote side: what `holdfast agent provision` does on the machine it runs on.
type Machine interface {
	// Inspect describes the machine as a node with the given setup. It changes nothing.
	Inspect(ctx context.Context, s Setup) (Facts, error)
	// Install installs and starts the agent. If that fails, it removes what it has installed.
	Install(ctx context.Context, s Setup) error
	// AddUser adds a user through the machine's running agent.
	AddUser(ctx context.Context, r api.UserRequest) (api.UserGrant, error)
}

// Setup is the configuration of a new agent.
type Setup struct {
	Flags []string `json:"flags,omitempty"` // of holdfast agent
	Join  string   `json:"join,omitempty"`  // HOST:PORT of a member; "" bootstraps a cluster
	Token string   `json:"token,omitempty"` // join token; only Install needs it
}

// Facts describe a machine.
type Facts struct {
	Name    string `json:"name"`    // node name
	Version string `json:"version"` // of the agent if one runs, otherwise of the binary
	Address string `json:"address"` // HOST:PORT that other nodes connect to
	// Cluster and Node are IDs. They are set if an agent is running.
	Cluster string `json:"cluster,omitempty"`
	Node    string `json:"node,omitempty"`
	// Listen is the address that a new agent will listen on, and Checks are its preflight checks.
	Listen string      `json:"listen,omitempty"`
	Checks []api.Check `json:"checks,omitempty"`
}

// Target is an address to test connectivity to.
type Target struct {
	Address string `json:"address"` // HOST:PORT
	// Greeting is what the listener must send; "" accepts any listener. It tells the machine from
	// another one that has the same private address in the caller's network.
	Greeting string `json:"greeting,omitempty"`
}

// dialTimeout limits a connectivity test. Firewalls usually drop packets instead of refusing them.
const dialTimeout = 5 * time.Second

// Dial tests that this machine can connect to t.
func (t Target) Dial(ctx context.Context) error {
	conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", t.Address)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetReadDeadline(time.Now().Add(dialTimeout)); err != nil {
		return err
	}
	got := make([]byte, len(t.Greeting))
	if _, err := io.ReadFull(conn, got); err != nil || string(got) != t.Greeting {
		return fmt.Errorf("another machine or program responds at %s", t.Address)
	}
	return nil
}

// request is one line of JSON to the remote side. Exactly one field is set.
type request struct {
	Inspect *Setup           `json:"inspect,omitempty"`
	Listen  *Target          `json:"listen,omitempty"`
	Dial    *Target          `json:"dial,omitempty"`
	Install *Setup           `json:"install,omitempty"`
	AddUser *api.UserRequest `json:"addUser,omitempty"`
}

// response follows the marker in the remote side's reply.
type response struct {
	Error *holdfast.WireError `json:"error,omitempty"`
	Facts Facts               `json:"facts,omitzero"`
	Grant api.UserGrant       `json:"grant,omitzero"`
}

// Inspect calls Machine.Inspect.
func (h *Host) Inspect(s Setup) (Facts, error) {
	r, err := h.call(request{Inspect: &s})
	return r.Facts, err
}

// Listen listens on address until Install or Close, and returns the greeting that each connection
// receives.
func (h *Host) Listen(address string) (greeting string, err error) {
	greeting = rand.Text()
	_, err = h.call(request{Listen: &Target{address, greeting}})
	return greeting, err
}

// Dial tests that the machine can connect to t.
func (h *Host) Dial(t Target) error {
	_, err := h.call(request{Dial: &t})
	return err
}

// Install calls Machine.Install. If the connection breaks meanwhile, the remote side still completes
// the installation or reverts it.
func (h *Host) Install(s Setup) error {
	_, err := h.call(request{Install: &s})
	return err
}

// AddUser calls Machine.AddUser.
func (h *Host) AddUser(r api.UserRequest) (api.UserGrant, error) {
	resp, err := h.call(request{AddUser: &r})
	return resp.Grant, err
}

func (h *Host) call(req request) (response, error) {
	line, err := json.Marshal(req)
	if err != nil {
		return response{}, err
	}
	text, err := h.shell(string(line))
	if err != nil {
		return response{}, err
	}
	var resp response
	if err := json.Unmarshal([]byte(text), &resp); err != nil {
		return response{}, fmt.Errorf("decode the machine's response: %w", err)
	}
	shown := []*string{&resp.Facts.Name, &resp.Facts.Version, &resp.Facts.Address, &resp.Facts.Cluster}
	for i := range resp.Facts.Checks {
		c := &resp.Facts.Checks[i]
		shown = append(shown, &c.What, &c.Found, &c.Advice)
	}
	if resp.Error != nil {
		shown = append(shown, &resp.Error.Text)
	}
	for _, text := range shown {
		*text = printable(*text)
	}
	return resp, resp.Error.Err()
}

// Serve handles the requests of a Host, one at a time, until in ends.
func Serve(ctx context.Context, m Machine, in io.Reader, out io.Writer) error {
	s := server{machine: m}
	defer s.stopListening()
	if _, err := fmt.Fprintln(out, marker); err != nil {
		return err
	}
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, maxLine)
	for lines.Scan() {
		var req request
		if err := json.Unmarshal(lines.Bytes(), &req); err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "decode request: %w", err)
		}
		resp, err := s.handle(ctx, req)
		resp.Error = holdfast.NewWireError(err)
		text, err := json.Marshal(resp)
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintf(out, "%s %s\n", marker, text); err != nil {
			return err
		}
	}
	return lines.Err()
}

type server struct {
	machine  Machine
	listener net.Listener
}

func (s *server) handle(ctx context.Context, req request) (resp response, err error) {
	switch {
	case req.Inspect != nil:
		resp.Facts, err = s.machine.Inspect(ctx, *req.Inspect)
	case req.Listen != nil:
		err = s.listen(*req.Listen)
	case req.Dial != nil:
		err = req.Dial.Dial(ctx)
	case req.Install != nil:
		s.stopListening()
		err = s.machine.Install(ctx, *req.Install)
	case req.AddUser != nil:
		resp.Grant, err = s.machine.AddUser(ctx, *req.AddUser)
	default:
		err = holdfast.Errorf(holdfast.ErrUnsupported, "the machine's holdfast does not know this request: install a newer version there")
	}
	return resp, err
}

func (s *server) listen(t Target) error {
	s.stopListening()
	l, err := net.Listen("tcp", t.Address)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrConflict, "%w", err)
	}
	s.listener = l
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(conn, t.Greeting) // the caller reports a failure
			conn.Close()
		}
	}()
	return nil
}

func (s *server) stopListening() {
	if s.listener != nil {
		s.listener.Close()
		s.listener = nil
	}
}

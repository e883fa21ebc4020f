package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"sync"
	"time"
)

// counter counts requests by their session.
type counter struct {
	host string

	mu       sync.Mutex
	sessions map[string]*count
}

// count is a session's counter. It is valid while the server owns the session in epoch.
type count struct {
	mu    sync.Mutex
	epoch string
	n     int
}

func newCounter(host string) *counter { return &counter{host: host, sessions: map[string]*count{}} }

func (c *counter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, epoch := r.Header.Get("Holdfast-Session"), r.Header.Get("Holdfast-Epoch")
	s := c.of(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.answer(r, name, epoch)
	if err != nil {
		s.epoch = ""
		fmt.Printf("session %s in epoch %s: %v\n", name, epoch, err)
		w.WriteHeader(http.StatusMisdirectedRequest)
		fmt.Fprintln(w, err)
		return
	}
	fmt.Fprintf(w, "%d %s %s\n", s.n, c.host, epoch)
}

// of returns the count of a session.
func (c *counter) of(name string) *count {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.sessions[name]
	if s == nil {
		s = &count{}
		c.sessions[name] = s
	}
	return s
}

// serveDatagrams handles datagrams like POST /count. Bytes 2 to 9 hold the session name.
func (c *counter) serveDatagrams(at string) {
	conn, err := net.ListenPacket("udp4", at)
	if err != nil {
		fmt.Println(err)
		return
	}
	for buf := make([]byte, 1500); ; {
		n, from, err := conn.ReadFrom(buf)
		if err != nil {
			fmt.Println(err)
			return
		}
		if n < 9 {
			continue
		}
		name := hex.EncodeToString(buf[1:9])
		go func() {
			if text := c.datagram(name); text != "" {
				conn.WriteTo([]byte(text), from) //nolint:errcheck // UDP is lossy anyway
			}
		}()
	}
}

// datagram increments a session's counter. If the session had another owner in between, it only
// finds out when a save is rejected.
func (c *counter) datagram(name string) string {
	s := c.of(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	for range 2 {
		err := s.claim(ctx, name, s.epoch)
		if err == nil {
			err = s.save(ctx, name)
		}
		if err == nil {
			return fmt.Sprintf("%d %s %s", s.n, c.host, s.epoch)
		}
		s.epoch = ""
		fmt.Printf("session %s: %v\n", name, err)
	}
	return ""
}

// claim loads the saved count, unless it is already loaded for epoch, the newest epoch. "" means
// the last known epoch.
func (s *count) claim(ctx context.Context, name, epoch string) error {
	if s.epoch != "" && s.epoch == epoch {
		return nil
	}
	state, epoch, err := ask(ctx, http.MethodPost, name, "/claim", epoch, "")
	if err != nil {
		return err
	}
	s.epoch = epoch
	s.n, _ = strconv.Atoi(state)
	return nil
}

// save increments and saves the count.
func (s *count) save(ctx context.Context, name string) error {
	if _, _, err := ask(ctx, http.MethodPut, name, "", s.epoch, strconv.Itoa(s.n+1)); err != nil {
		return err
	}
	s.n++
	return nil
}

func (s *count) answer(r *http.Request, name, epoch string) error {
	ctx := context.WithoutCancel(r.Context())
	if err := s.claim(ctx, name, epoch); err != nil {
		return err
	}
	if ms, _ := strconv.Atoi(r.FormValue("ms")); ms > 0 {
		fmt.Printf("session %s waits %d ms\n", name, ms)
		time.Sleep(time.Duration(ms) * time.Millisecond)
	}
	if r.Method != http.MethodPost {
		return nil
	}
	return s.save(ctx, name)
}

// ask sends a request about an owned session to the node's gateway. now is the epoch in the
// response.
func ask(ctx context.Context, method, name, what, epoch, body string) (text, now string, err error) {
	at := os.Getenv("HOLDFAST_SESSIONS_URL") + "/v1/sessions/" + url.PathEscape(name) + what
	req, err := http.NewRequestWithContext(ctx, method, at, bytes.NewReader([]byte(body)))
	if err != nil {
		return "", "", err
	}
	req.Header.Set("Authorization", "Bearer "+os.Getenv("HOLDFAST_SESSIONS_TOKEN"))
	if epoch != "" {
		req.Header.Set("Holdfast-Epoch", epoch)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", "", err
	}
	defer resp.Body.Close()
	all, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode >= 300 {
		err = fmt.Errorf("%s: %s", resp.Status, all)
	}
	return string(all), resp.Header.Get("Holdfast-Epoch"), err
}

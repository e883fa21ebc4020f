package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"time"
)

// keeper keeps rooms with Holdfast, as owned sessions.
type keeper struct {
	url, token string
	client     http.Client
}

func newKeeper() *keeper {
	return &keeper{os.Getenv("HOLDFAST_SESSIONS_URL"), os.Getenv("HOLDFAST_SESSIONS_TOKEN"), http.Client{Timeout: 3 * time.Second}}
}

// state is what was saved of a room, and the epoch to save more with.
type state struct {
	epoch string
	data  []byte
}

var errLost = errors.New("the room has another owner")

func (k *keeper) ask(ctx context.Context, method, room, what, epoch string, body []byte) (http.Header, []byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, k.url+"/v1/sessions/"+url.PathEscape(room)+what, bytes.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	req.Header.Set("Authorization", "Bearer "+k.token)
	req.Header.Set("Holdfast-Epoch", epoch)
	resp, err := k.client.Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	switch {
	case err != nil:
		return nil, nil, err
	case resp.StatusCode == http.StatusConflict:
		return nil, nil, errLost
	case resp.StatusCode >= 300:
		return nil, nil, fmt.Errorf("%s: %s", resp.Status, data)
	}
	return resp.Header, data, nil
}

func (k *keeper) claim(ctx context.Context, room string) (*state, error) {
	header, data, err := k.ask(ctx, http.MethodPost, room, "/claim", "", nil)
	if err != nil {
		return nil, err
	}
	return &state{header.Get("Holdfast-Epoch"), data}, nil
}

func (k *keeper) save(ctx context.Context, room, epoch string, data []byte) error {
	_, _, err := k.ask(ctx, http.MethodPut, room, "", epoch, data)
	return err
}

func (k *keeper) release(ctx context.Context, room, epoch string) error {
	_, _, err := k.ask(ctx, http.MethodPost, room, "/release", epoch, nil)
	return err
}

package servertest

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"strings"
	"sync"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Builds accepts any text as a node's binary. The first word is the version.
type Builds struct {
	mu   sync.Mutex
	runs map[string]api.Build // by node
}

// Build implements server.Builds.
func (b *Builds) Build(_ context.Context, node string) (api.Build, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if got, ok := b.runs[node]; ok {
		return got, nil
	}
	return api.Build{Version: "1.2.3", Sum: strings.Repeat("0", 64), Ready: true, Started: Epoch}, nil
}

// Upgrade implements server.Builds.
func (b *Builds) Upgrade(_ context.Context, node, sum string, program io.Reader) (api.Build, error) {
	text, err := io.ReadAll(program)
	if err != nil {
		return api.Build{}, err
	}
	if got := sha256.Sum256(text); hex.EncodeToString(got[:]) != sum {
		return api.Build{}, holdfast.Errorf(holdfast.ErrInvalid, "the binary was corrupted in transit")
	}
	version, _, ok := strings.Cut(string(text), " ")
	if !ok {
		return api.Build{}, holdfast.Errorf(holdfast.ErrInvalid, "the binary does not report its version")
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.runs == nil {
		b.runs = map[string]api.Build{}
	}
	b.runs[node] = api.Build{Version: version, Sum: sum, Ready: true, Started: Epoch}
	return b.runs[node], nil
}

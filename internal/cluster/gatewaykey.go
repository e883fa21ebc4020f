package cluster

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast/holdfast/internal/sys/durable"
)

// GatewayKeyFile names the file in a credentials directory that holds the gateway key, as 64 hex
// digits. All gateways use it to encrypt their shared certificates and ACME accounts. The first
// node generates it, and other nodes receive it when they join.
const GatewayKeyFile = "gateway.key"

// EnsureGatewayKey makes the gateway key of a new cluster, unless dir has one.
func EnsureGatewayKey(dir string) error {
	if _, err := ReadGatewayKey(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	key := make([]byte, 32)
	rand.Read(key)
	return SaveGatewayKey(dir, fmt.Appendf(nil, "%x\n", key))
}

// SaveGatewayKey writes the gateway key, readable by its owner only.
func SaveGatewayKey(dir string, key []byte) error {
	if err := durable.Write(filepath.Join(dir, GatewayKeyFile), key); err != nil {
		return fmt.Errorf("save the gateway key: %w", err)
	}
	return nil
}

// ReadGatewayKey reads what SaveGatewayKey wrote.
func ReadGatewayKey(dir string) ([]byte, error) {
	key, err := os.ReadFile(filepath.Join(dir, GatewayKeyFile))
	if err != nil {
		return nil, fmt.Errorf("read the gateway key: %w; copy that file from another node of the cluster", err)
	}
	return key, nil
}

// Package monitoring has the files that `holdfast cluster metrics setup` writes for Prometheus and Grafana.
package monitoring

import (
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"text/template"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// ConfigFile is the name of Prometheus' configuration.
const ConfigFile = "prometheus.yml"

var (
	//go:embed prometheus.yml.tmpl
	config string
	//go:embed holdfast-rules.yml
	rules string
	//go:embed holdfast-dashboard.json
	dashboard string
)

// Write writes the files for a user to dir, and returns their paths. It replaces the credential. It keeps any other file that
// exists with different content, because an operator may have edited it.
func Write(dir string, user *cluster.Context) (written, kept []string, _ error) {
	var text strings.Builder
	if err := template.Must(template.New("").Parse(config)).Execute(&text, user.Nodes); err != nil {
		return nil, nil, fmt.Errorf("generate %s: %w", ConfigFile, err)
	}
	for _, f := range []struct {
		name, text string
		mode       os.FileMode
		editable   bool
	}{
		{"holdfast.key", user.Key, 0o600, false},
		{"holdfast.crt", user.Certificate, 0o644, false},
		{"holdfast-ca.crt", user.Root, 0o644, false},
		{ConfigFile, text.String(), 0o644, true},
		{"holdfast-rules.yml", rules, 0o644, true},
		{"holdfast-dashboard.json", dashboard, 0o644, true},
	} {
		path := filepath.Join(dir, f.name)
		if old, err := os.ReadFile(path); f.editable && !os.IsNotExist(err) && string(old) != f.text {
			kept = append(kept, path)
			continue
		}
		if err := durable.WriteMode(path, []byte(f.text), f.mode); err != nil {
			return nil, nil, fmt.Errorf("write %s: %w", path, err)
		}
		written = append(written, path)
	}
	return written, kept, nil
}

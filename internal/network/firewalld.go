package network

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"

	"github.com/holdfast/holdfast/internal/sys/durable"
)

// firewalldDir is firewalld's configuration directory.
const firewalldDir = "/etc/firewalld"

// firewalldFiles defines a zone for the replicas' links that accepts all traffic, since our own
// rules filter it. Otherwise firewalld rejects traffic from unknown links, and from other nodes to
// replicas. A zone can only be defined in files, which also survive firewalld restarts.
func firewalldFiles(prefix string) map[string]string {
	const head = `<?xml version="1.0" encoding="utf-8"?>` + "\n"
	return map[string]string{
		"zones/holdfast.xml": head + `<zone target="ACCEPT">
  <description>Links of Holdfast's containers. Holdfast's own rules decide who reaches whom.</description>
  <interface name="` + prefix + `+"/>
</zone>
`,
		"policies/holdfast-in.xml": head + `<policy target="ACCEPT">
  <ingress-zone name="ANY"/>
  <egress-zone name="holdfast"/>
</policy>
`,
	}
}

// configureFirewalld installs firewalldFiles in dir, if firewalld is running and does not have them
// yet.
func configureFirewalld(dir, prefix string) error {
	conn, err := (&ruleset{}).dial()
	if err != nil {
		return err
	}
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return fmt.Errorf("list nft tables: %w", err)
	}
	if !slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == "firewalld" }) {
		return nil
	}
	var news []string
	for name, text := range firewalldFiles(prefix) {
		file := filepath.Join(dir, name)
		if had, err := os.ReadFile(file); err == nil && string(had) == text {
			continue
		}
		news = append(news, file)
		err := os.MkdirAll(filepath.Dir(file), 0o755)
		if err == nil {
			err = durable.WriteMode(file, []byte(text), 0o644)
		}
		if err != nil {
			return fmt.Errorf("allow replica traffic in firewalld: %w", err)
		}
	}
	if len(news) == 0 {
		return nil
	}
	err = reloadFirewalld()
	if err != nil {
		for _, file := range news { // so that the next call retries
			os.Remove(file) //nolint:errcheck // it was written just now
		}
	}
	return err
}

func reloadFirewalld() error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if out, err := exec.CommandContext(ctx, "firewall-cmd", "--reload").CombinedOutput(); err != nil {
		return fmt.Errorf("reload firewalld: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

// LeaveFirewalld removes Holdfast's firewalld configuration. Remove does not, because each reload
// discards the user's runtime configuration.
func LeaveFirewalld() error { return leaveFirewalld(firewalldDir) }

func leaveFirewalld(dir string) error {
	var errs []error
	gone := false
	for name := range firewalldFiles("") {
		err := os.Remove(filepath.Join(dir, name))
		gone = gone || err == nil
		if !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	if gone && exec.Command("firewall-cmd", "--state").Run() == nil {
		errs = append(errs, reloadFirewalld())
	}
	return errors.Join(errs...)
}

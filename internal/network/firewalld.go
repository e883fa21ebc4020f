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

// firewalldDir has what an administrator tells firewalld.
const firewalldDir = "/etc/firewalld"

// firewalldFiles make a zone of replicas' links, from and to which firewalld lets everything pass, as our own rules judge it. It refuses
// what comes from links that it does not know, and what other nodes send to replicas. Files outlive its restarts; a zone cannot be made
// without them.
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

// tellFirewalld gives a firewalld that runs on this node its files, in dir, if it has them not.
func tellFirewalld(dir, prefix string) error {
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
			return fmt.Errorf("let replicas through firewalld: %w", err)
		}
	}
	if len(news) == 0 {
		return nil
	}
	err = reloadFirewalld()
	if err != nil {
		for _, file := range news { // else nobody would try again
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

// LeaveFirewalld takes back what firewalld was told of replicas. Remove does not: each reload costs its users what they told it for
// the time being.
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

//go:build linux

package vm

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast/holdfast/internal/container/vm/shim"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Dir is the directory with the files that all of a node's VMs share. Package setup fills it.
type Dir string

// DirIn returns the Dir of the node with the data directory dataDir.
func DirIn(dataDir string) Dir { return Dir(filepath.Join(dataDir, "vm")) }

// Kernel returns the path of the uncompressed guest kernel.
func (d Dir) Kernel() string { return filepath.Join(string(d), "kernel") }

// Initramfs returns the path of the archive with the kernel's modules.
func (d Dir) Initramfs() string { return filepath.Join(string(d), "initramfs") }

// Settings returns the path of the file that holds Settings as JSON.
func (d Dir) Settings() string { return filepath.Join(string(d), "settings.json") }

// EmptyImage returns the path of an empty directory, which is the image of the outer containers.
func (d Dir) EmptyImage() string { return filepath.Join(string(d), "empty") }

func (d Dir) program() string { return filepath.Join(string(d), "holdfast") }

// Settings are the result of a node's setup.
type Settings struct {
	Accelerator holdfast.Accelerator `json:"accelerator"`
	Kernel      string               `json:"kernel"` // as uname -r prints it
}

// ErrNotSetUp means that a node has never been set up for VMs.
var ErrNotSetUp = errors.New("virtual machines are not set up")

// Check returns the node's settings, or says why it cannot run VMs.
func (d Dir) Check() (s Settings, _ error) {
	text, err := os.ReadFile(d.Settings())
	if errors.Is(err, fs.ErrNotExist) {
		return s, ErrNotSetUp
	}
	if err != nil {
		return s, err
	}
	if json.Unmarshal(text, &s) != nil || s.Accelerator != holdfast.KVM && s.Accelerator != holdfast.Emulation {
		return Settings{}, fmt.Errorf("%s is damaged", d.Settings())
	}
	if missing := shim.MissingPackages(); len(missing) > 0 {
		return Settings{}, fmt.Errorf("missing packages: %s", strings.Join(missing, ", "))
	}
	needed := []string{d.Kernel(), d.Initramfs(), tunDevice.Path}
	if s.Accelerator == holdfast.KVM {
		needed = append(needed, kvmDevice.Path)
	}
	for _, path := range needed {
		if _, err := os.Stat(path); err != nil {
			return Settings{}, err
		}
	}
	return s, nil
}

// Accelerator returns the value of holdfast.Node.VM.
func (d Dir) Accelerator() holdfast.Accelerator {
	s, _ := d.Check() // doctor reports the error
	return s.Accelerator
}

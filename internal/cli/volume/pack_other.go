//go:build !linux

package volume

import (
	"context"
	"io"

	"github.com/holdfast/holdfast/internal/cli/archive"
)

// packVolume writes the contents of dir as a tar. Hard links become copies, and extended attributes
// are left out.
func packVolume(_ context.Context, dir string, w io.Writer) error { return archive.Pack(w, dir, ".") }

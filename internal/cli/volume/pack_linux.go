package volume

import (
	"context"
	"io"

	"github.com/holdfast/holdfast/internal/volume"
)

// packVolume writes the contents of dir as a tar, with hard links, holes and extended attributes.
func packVolume(ctx context.Context, dir string, w io.Writer) error { return volume.Pack(ctx, dir, w) }

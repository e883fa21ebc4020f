//go:build !linux

package image

import (
	"context"
	"io/fs"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A client uses this package for references, credentials and archives. It unpacks no images.
var errNeedsLinux = holdfast.Errorf(holdfast.ErrUnsupported, "unpacking an image needs Linux")

func probeEROFS(string) error { return errNeedsLinux }

func (*Store) unpackEROFS(context.Context, unpacking, string) (int64, error) { return 0, errNeedsLinux }

func (*Store) unpackPlain(context.Context, unpacking, string) (int64, error) { return 0, errNeedsLinux }

func allocated(info fs.FileInfo) int64 { return info.Size() }

package objstore

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
)

// Seal compresses what fill writes with zstd, and encrypts it with age. After an error, the output fails to decrypt.
func Seal(w io.Writer, recipients []age.Recipient, fill func(io.Writer) error) error {
	encrypted, err := age.Encrypt(w, recipients...)
	if err != nil {
		return err
	}
	compressed, err := zstd.NewWriter(encrypted, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<20)) // it runs beside the workload
	if err != nil {
		return err
	}
	if err := errors.Join(fill(compressed), compressed.Close()); err != nil {
		return err
	}
	return encrypted.Close()
}

// Rotation is a folder of backups that are named by their time. It ignores other objects.
type Rotation struct {
	Store  Store
	Folder string
	Suffix string
	Keep   int
}

const timeLayout = "20060102T150405Z"

// list returns the backups, oldest first, and the remains of interrupted ones.
func (r Rotation) list(ctx context.Context) (times []time.Time, partial []string, _ error) {
	objects, err := r.Store.List(ctx, r.Folder)
	for _, o := range objects {
		name, interrupted := strings.CutSuffix(o.Name, ".tmp")
		switch taken, err := time.Parse(timeLayout+r.Suffix, strings.TrimPrefix(name, r.Folder+"/")); {
		case err != nil || taken.After(time.Now()): // a clock that was wrong must not suspend backups
		case interrupted:
			partial = append(partial, o.Name)
		default:
			times = append(times, taken)
		}
	}
	return times, partial, err
}

func (r Rotation) name(taken time.Time) string {
	return r.Folder + "/" + taken.UTC().Format(timeLayout) + r.Suffix
}

// Newest returns the time of the newest backup in whole seconds, or the zero time.
func (r Rotation) Newest(ctx context.Context) (time.Time, error) {
	times, _, err := r.list(ctx)
	if len(times) == 0 {
		return time.Time{}, err
	}
	return times[len(times)-1], err
}

// Add stores a backup, and only then deletes all but the newest Keep.
func (r Rotation) Add(ctx context.Context, taken time.Time, fill func(io.Writer) error) error {
	if err := r.Store.Put(ctx, r.name(taken), fill); err != nil {
		return err
	}
	times, doomed, err := r.list(ctx)
	for _, old := range times[:max(len(times)-r.Keep, 0)] {
		doomed = append(doomed, r.name(old))
	}
	for _, name := range doomed {
		err = errors.Join(err, r.Store.Delete(ctx, name))
	}
	return err
}

package backup

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/holdfast/holdfast/internal/sys/objstore"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Send writes the named objects to w as they are stored, in a tar stream for Restore.
func Send(ctx context.Context, store objstore.Store, dir string, names []string, w io.Writer) error {
	objects, err := store.List(ctx, dir)
	if err != nil {
		return err
	}
	sizes, out := map[string]int64{}, tar.NewWriter(w)
	for _, o := range objects {
		sizes[o.Name] = o.Size
	}
	for _, name := range names {
		size, ok := sizes[name]
		if !ok {
			return holdfast.Errorf(holdfast.ErrNotFound, "%s is missing", name)
		}
		r, err := store.Get(ctx, name)
		if err != nil {
			return err
		}
		if err = out.WriteHeader(&tar.Header{Name: name, Size: size}); err == nil {
			_, err = io.Copy(out, r)
		}
		if err := errors.Join(err, r.Close()); err != nil {
			return err
		}
	}
	return out.Close()
}

// Restore writes the content of a volume to w, as a tar stream. objects is what Send wrote for p.Objects. If the plan has
// log, PostgreSQL replays it when it first starts on the volume. After an error, the stream is incomplete.
func Restore(w io.Writer, p Plan, objects io.Reader, keys []age.Identity) error {
	r := &restorer{plan: p, in: tar.NewReader(objects), out: tar.NewWriter(w), keys: keys}
	var err error
	if r.decoder, err = zstd.NewReader(nil); err != nil {
		return err
	}
	defer r.decoder.Close()
	for i, name := range p.Objects() {
		if err = r.open(name); err == nil && i == 0 {
			err = r.copyBase()
		} else if err == nil {
			err = r.copyLog(p.Log[i-1])
		}
		if err != nil {
			return fmt.Errorf("%s: %w", path.Base(name), err)
		}
	}
	if len(p.Log) > 0 {
		if err := r.add("recovery.signal", nil); err != nil {
			return err
		}
	}
	return r.out.Close()
}

type restorer struct {
	plan    Plan
	keys    []age.Identity
	in      *tar.Reader
	decoder *zstd.Decoder // reads the current object
	out     *tar.Writer
	like    *tar.Header // a file of the base, whose owner added files get
}

func (r *restorer) open(name string) error {
	h, err := r.in.Next()
	if err != nil || h.Name != name {
		return errors.New("the transfer ended early")
	}
	plain, err := age.Decrypt(r.in, r.keys...)
	if err != nil {
		return err
	}
	return r.decoder.Reset(plain)
}

func (r *restorer) add(name string, content []byte) error {
	h := &tar.Header{Name: path.Join(r.plan.Base.Subdir, name), Size: int64(len(content)), Mode: 0o600, Uid: r.like.Uid, Gid: r.like.Gid, ModTime: r.like.ModTime}
	if err := r.out.WriteHeader(h); err != nil {
		return err
	}
	_, err := r.out.Write(content)
	return err
}

// recoverySettings make PostgreSQL replay the log in pg_wal, and then open.
func (p Plan) recoverySettings() string {
	target := ""
	if !p.Target.IsZero() {
		target = p.Target.UTC().Format("2006-01-02 15:04:05.999999-07")
	}
	return fmt.Sprintf("\n# Added by holdfast db restore.\nrestore_command = 'false'\nhot_standby = off\n"+
		"recovery_target_time = '%s'\nrecovery_target_timeline = '%d'\nrecovery_target_action = promote\n", target, p.Timeline)
}

func (r *restorer) copyBase() error {
	for base := tar.NewReader(r.decoder); ; {
		h, err := base.Next()
		if err == io.EOF && r.like != nil { //nolint:errorlint // a wrapped EOF is a broken stream
			_, err = io.Copy(io.Discard, r.decoder) // decryption detects truncation at the end
			return err
		}
		if err != nil {
			return err
		}
		if r.like == nil {
			r.like = h
			err = r.out.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: path.Clean(r.plan.Base.Subdir), Mode: 0o700, Uid: h.Uid, Gid: h.Gid, ModTime: h.ModTime})
		}
		if err := errors.Join(err, r.copyEntry(h, base)); err != nil {
			return err
		}
	}
}

func (r *restorer) copyEntry(h *tar.Header, content io.Reader) error {
	name := path.Clean(h.Name)
	switch {
	case path.Dir(name) == "pg_wal" && slices.ContainsFunc(r.plan.Log, func(f LogFile) bool { return f.Name == path.Base(name) }):
		return nil
	case name == "postgresql.auto.conf" && len(r.plan.Log) > 0:
		text, err := io.ReadAll(io.LimitReader(content, 1<<20))
		if err != nil {
			return err
		}
		return r.add(name, append(text, r.plan.recoverySettings()...))
	}
	if h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeDir { // anyone who can write to the destination can forge a backup
		return fmt.Errorf("%q is neither a file nor a directory", name)
	}
	err := r.out.WriteHeader(&tar.Header{
		Typeflag: h.Typeflag, Name: path.Join(r.plan.Base.Subdir, name), Size: h.Size, Mode: h.Mode & 0o777, Uid: h.Uid, Gid: h.Gid, ModTime: h.ModTime,
	})
	if err != nil {
		return err
	}
	_, err = io.Copy(r.out, content)
	return err
}

func (r *restorer) copyLog(f LogFile) error {
	const largest = 1 << 30 // segment size
	content, err := io.ReadAll(io.LimitReader(r.decoder, largest+1))
	if err != nil {
		return err
	}
	return r.add(path.Join("pg_wal", path.Base(f.Name)), content)
}

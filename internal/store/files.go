package store

import (
	"strconv"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A file's key is app/name/number, with the lowest number that was free when its content was stored. Keys are not encrypted, so they
// must not depend on the content: a digest would let their reader test guesses of a secret.

func filePrefix(app, name string) string { return app + "/" + name + "/" }

// File returns the content of an app's secret or config that has this digest.
func (s *Snapshot) File(app, name, digest string) (*holdfast.File, bool) {
	_, f := s.findFile(app, name, digest)
	return f, f != nil
}

func (s *Snapshot) findFile(app, name, digest string) (key string, file *holdfast.File) {
	for key, f := range s.Files.All(filePrefix(app, name)) {
		if f.Name == name && f.Digest == digest {
			return key, f
		}
	}
	return "", nil
}

// fileKey returns the key that f has in the snapshot or in this transaction, or else reserves a free one.
func (tx *Tx) fileKey(f *holdfast.File) string {
	if key, stored := tx.snap.findFile(f.App, f.Name, f.Digest); stored != nil {
		return key
	}
	for n := 1; ; n++ {
		key := filePrefix(f.App, f.Name) + strconv.Itoa(n)
		_, stored := tx.snap.Files.Get(key)
		if digest, reserved := tx.newFiles[key]; stored || reserved && digest != f.Digest {
			continue
		}
		if tx.newFiles == nil {
			tx.newFiles = map[string]string{}
		}
		tx.newFiles[key] = f.Digest
		return key
	}
}

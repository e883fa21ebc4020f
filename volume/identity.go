package volume

import (
	"errors"
	"io/fs"

	"github.com/holdfast/holdfast"
)

// Follow tells the store how to look up a volume's home: the zero Home if the cluster knows none. node is this node's ID.
// Call it before the store is used.
func (s *Store) Follow(node string, home func(volume string) holdfast.Home) {
	s.node, s.home = node, home
}

// Matches reports whether i is the volume that h describes, not an older or unrelated one of the same name.
func (i Info) Matches(h holdfast.Home) bool {
	return i.Epoch >= h.Epoch && (h.ID == "" || i.ID == h.ID)
}

// CheckPresent returns ErrUnavailable if the cluster has recorded the volume on this node, and it is absent or another
// one has taken its place. Such a volume is never created implicitly.
func (s *Store) CheckPresent(name string) error {
	home := s.home(name)
	if home.Node != s.node || home.ID == "" {
		return nil
	}
	problem := "does not exist"
	switch info, err := s.read(name); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case info.Matches(home):
		return nil
	default:
		problem = "holds another volume of that name"
	}
	return holdfast.Errorf(holdfast.ErrUnavailable,
		"volume %s is missing: %s %s; mount its disk, or see holdfast volume recover %s --dry-run", name, s.root(name), problem, name)
}

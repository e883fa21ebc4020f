package holdfast

import (
	"errors"
	"testing"
)

func TestFailuresKeepTheirKind(t *testing.T) {
	for _, kind := range append(kinds, errors.New("of no kind")) {
		err := NewWireError(Errorf(kind, "why")).Err()
		if err.Error() != "why" || KindOf(err) != KindOf(Errorf(kind, "")) { //nolint:errorlint // KindOf returns the sentinel itself
			t.Errorf("%v became %v of kind %v", kind, err, KindOf(err))
		}
	}
	if err := NewWireError(nil).Err(); err != nil {
		t.Errorf("no error became %v", err)
	}
}

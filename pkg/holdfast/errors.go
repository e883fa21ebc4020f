package holdfast

import (
	"errors"
	"fmt"
)

// Error kinds. The API maps each to an HTTP status and the client maps it back, so errors.Is works
// on both sides.
var (
	// ErrInvalid means that the input is wrong. Retrying it unchanged will fail again.
	ErrInvalid = errors.New("invalid")
	// ErrNotFound means that the named object does not exist.
	ErrNotFound = errors.New("not found")
	// ErrConflict means that the object already exists, or changed since it was read. Read it again
	// and retry.
	ErrConflict = errors.New("conflict")
	// ErrUnavailable means that a dependency is temporarily unavailable. A later retry may succeed.
	ErrUnavailable = errors.New("unavailable")
	// ErrForbidden means that the caller is authenticated but lacks permission. The message says
	// who has it.
	ErrForbidden = errors.New("forbidden")
	// ErrUnsupported means that this version or this machine does not support a valid request. The
	// message says why.
	ErrUnsupported = errors.New("unsupported")
)

// Errorf formats an error of the given kind. The kind's text is not added to the message.
func Errorf(kind error, format string, args ...any) error {
	return &kindError{kind: kind, err: fmt.Errorf(format, args...)}
}

type kindError struct {
	kind error
	err  error
}

func (e *kindError) Error() string   { return e.err.Error() }
func (e *kindError) Unwrap() []error { return []error{e.kind, e.err} }

var kinds = []error{ErrInvalid, ErrNotFound, ErrConflict, ErrUnavailable, ErrForbidden, ErrUnsupported}

// KindOf returns the kind of err, or nil if it has none.
func KindOf(err error) error {
	for _, kind := range kinds {
		if errors.Is(err, kind) {
			return kind
		}
	}
	return nil
}

// WireError is an error serialized for another Holdfast process. A nil *WireError means no error.
type WireError struct {
	Kind string `json:"kind,omitempty"`
	Text string `json:"text"`
}

// NewWireError serializes err. It returns nil if err is nil.
func NewWireError(err error) *WireError {
	if err == nil {
		return nil
	}
	f := &WireError{Text: err.Error()}
	if kind := KindOf(err); kind != nil {
		f.Kind = kind.Error()
	}
	return f
}

// Err returns an error with the kind and message of the original, or nil if f is nil.
func (f *WireError) Err() error {
	if f == nil {
		return nil
	}
	for _, kind := range kinds {
		if kind.Error() == f.Kind {
			return Errorf(kind, "%s", f.Text)
		}
	}
	return errors.New(f.Text)
}

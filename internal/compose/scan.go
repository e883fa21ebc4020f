package compose

import (
	"fmt"
	"strings"

	"github.com/holdfast/holdfast/internal/sys/suggest"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// scanKeys collects the refused and noted keys in the merged model. Those of inactive services are
// filtered out later.
func (l *loading) scanKeys() { l.scan(l.model, nil, keyTree()) }

func (l *loading) scan(v any, at keyPath, r *row) {
	switch v := v.(type) {
	case map[string]any:
		for _, key := range sortedKeys(v) {
			l.scanKey(v[key], at.at(key), r)
		}
	case []any:
		for i, item := range v {
			l.scan(item, at.at(i), r.child("0"))
		}
	}
}

func (l *loading) scanKey(v any, at keyPath, r *row) {
	name := at[len(at)-1]
	if strings.HasPrefix(name, "x-") && !r.free() {
		l.scanExtension(at, name)
		return
	}
	next := r.child(name)
	if next == nil {
		// the checker or compose-go has already reported the unknown key
		return
	}
	if k := next.key; k != nil && k.State != Honoured {
		if k.unless != nil && fmt.Sprint(k.unless) == fmt.Sprint(v) {
			return
		}
		l.found(at, k)
		return
	}
	l.scan(v, at, next)
}

// found records a refused or noted key.
func (l *loading) found(at keyPath, k *Key) {
	if k.State == Noted {
		l.remarks = append(l.remarks, l.noteAt(at, "", k.Note))
		return
	}
	reason := k.Note
	if !strings.HasPrefix(reason, "is ") {
		reason = "is not supported: " + reason
	}
	l.refused = append(l.refused, l.noteAt(at, "", reason).Problem(holdfast.ErrUnsupported))
}

// scanExtension reports a misplaced or misspelled x-holdfast key.
func (l *loading) scanExtension(at keyPath, name string) {
	meant := len(at) == 1 || len(at) == 3 && (at[0] == "services" || at[0] == "jobs" || at[0] == "volumes") ||
		len(at) == 5 && (at[0] == "services" || at[0] == "jobs") && at[2] == "volumes"
	var reason string
	switch {
	case name == "x-holdfast" && !meant:
		reason = "is only allowed at the top level, or on a service, a job, a volume or a mount"
	case name != "x-holdfast" && suggest.Edits(strings.ToLower(name), "x-holdfast") <= 2:
		reason = `did you mean "x-holdfast"?`
	default:
		return
	}
	l.refused = append(l.refused, l.noteAt(at, "", reason).Problem(holdfast.ErrInvalid))
}

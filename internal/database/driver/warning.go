package driver

import (
	"maps"
	"slices"
	"strings"
	"time"
)

// noticeLifetime is how long a notice stays in the status. The event that it causes is kept longer.
const noticeLifetime = 10 * time.Minute

type warning struct {
	text    string
	expires time.Time // zero for never
}

// SetWarning includes text in each report, until the next call with the same topic. An empty text clears the warning.
func (b *Base) SetWarning(topic, text string) { b.warn(topic, warning{text: text}) }

// Notice includes text, which describes a past occurrence, in the reports of the next ten minutes.
func (b *Base) Notice(text string) { b.warn(text, warning{text, time.Now().Add(noticeLifetime)}) }

func (b *Base) warn(topic string, w warning) {
	if b.warnings == nil {
		b.warnings = map[string]warning{}
	}
	b.warnings[topic] = w
}

// warningsAt drops the warnings that have ended, and returns the others as one line.
func (b *Base) warningsAt(now time.Time) string {
	maps.DeleteFunc(b.warnings, func(_ string, w warning) bool { return w.text == "" || !w.expires.IsZero() && now.After(w.expires) })
	var texts []string
	for _, topic := range slices.Sorted(maps.Keys(b.warnings)) {
		texts = append(texts, b.warnings[topic].text)
	}
	return strings.Join(texts, "; ")
}

package image

import (
	"strings"
	"time"

	"github.com/xhit/go-str2duration/v2"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// needsPull reports whether an image must be pulled. has is whether the store has it, and pulled is
// when its reference was last resolved. The policies are Compose's: always, missing (the default),
// never, daily, weekly, every_<duration>.
func needsPull(policy string, has bool, pulled, now time.Time) (bool, error) {
	var every time.Duration
	switch policy {
	case "", "missing", "if_not_present", "never":
		return !has, nil
	case "always":
		return true, nil
	case "daily":
		every = 24 * time.Hour
	case "weekly":
		every = 7 * 24 * time.Hour
	default:
		text, ok := strings.CutPrefix(policy, "every_")
		every, _ = str2duration.ParseDuration(text) // 0 after an error
		if !ok || every <= 0 {
			return false, holdfast.Errorf(holdfast.ErrInvalid, "pull policy %q is unknown (always, missing, never, daily, weekly, every_<duration>)", policy)
		}
	}
	return !has || now.Sub(pulled) >= every, nil
}

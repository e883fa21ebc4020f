package validate

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func FuzzCheck(f *testing.F) {
	f.Add(`{"services":[{"name":"a","scale":{"schedules":[{"cron":"TZ="}]},"sessions":{"mode":"owned","store":":"},"static":{"cache":[{}]}}]}`)
	f.Add(`{"services":[{"routes":[{"auth":{"jwt":{"secret":{}},"forward":{}},"tls":{"from":"files"},"rateLimit":{},"cors":{}}]}]}`)
	f.Add(`{"volumes":{"a":{"snapshots":{"cron":"@every"}}},"networks":{"a":{"subnet":"::/0"}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		var d holdfast.Deployment
		if json.Unmarshal([]byte(text), &d) != nil {
			return
		}
		if err := Check(&d); err != nil && !errors.Is(err, holdfast.ErrInvalid) && !errors.Is(err, holdfast.ErrUnsupported) {
			t.Errorf("error of no kind: %v", err)
		}
	})
}

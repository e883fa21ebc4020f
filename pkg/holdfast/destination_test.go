package holdfast

import (
	"fmt"
	"strings"
	"testing"
)

func TestParseDestination(t *testing.T) {
	for text, want := range map[string]string{
		"/mnt//backups/": "{ /mnt/backups  false }",
		"s3://b":         "{b  s3.amazonaws.com false }",
		"s3://b/x/../y/?region=r&endpoint=http://h:9000/": "{b y h:9000 true r}",
		"backups":                      "must be an absolute path",
		"s3://key:hunter2@b":           "must be an absolute path",
		"s3://b?secret=hunter2":        "takes only",
		"s3://b?endpoint=h":            "needs an endpoint",
		"s3://b?endpoint=https://u@h":  "needs an endpoint",
		"s3://b?endpoint=https://h/s3": "needs an endpoint",
	} {
		d, err := ParseDestination(text)
		got := fmt.Sprint(d)
		if err != nil {
			got = err.Error()
		}
		if !strings.HasPrefix(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

package compose_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestCopyFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := errors.Join(os.MkdirAll("site/uploads", 0o755), os.Symlink(t.TempDir(), "out")); err != nil {
		t.Fatal(err)
	}
	const long = "{type: bind, source: ./site, target: /srv, read_only: true, %s}"
	for _, tt := range []struct {
		mount, inactive string
		onNode          bool
		want, says      string
	}{
		{mount: "./site:/srv:ro", want: "project"},
		{mount: ".:/srv:ro", inactive: "/:/host", want: "project"},
		{mount: "./site:/srv", want: "bind"},
		{mount: "..:/srv:ro", want: "bind"},
		{mount: "./site:/srv:ro", inactive: "./site/uploads:/u", want: "bind"},
		{mount: "./site/uploads:/srv:ro", inactive: "./site:/u", want: "bind"},
		{mount: fmt.Sprintf(long, "x-holdfast: {copy: false}"), want: "bind"},
		{mount: fmt.Sprintf(long, "x-holdfast: {shared: true}"), want: "bind"},
		{mount: fmt.Sprintf(long, "bind: {propagation: rslave}"), want: "bind"},
		{mount: "./missing:/srv:ro", want: "bind", says: "mounts that path of its node"},
		{mount: "./out:/srv:ro", onNode: true, want: "bind", says: "outside the project; the service mounts"},
		{mount: "./out:/srv:ro", want: "bind", says: "outside the project; put the files"},
	} {
		p, err := load(t, fmt.Sprintf("services: {web: {image: a, volumes: [%s]}, other: {image: a, profiles: [x], volumes: [%s]}}", tt.mount, tt.inactive))
		if err != nil {
			t.Fatal(err)
		}
		_, err = p.CopyFiles(tt.onNode)
		if got, said := p.Deployment.Services[0].Mounts[0].Type, fmt.Sprint(p.Notes, err); got != tt.want || !strings.Contains(said, tt.says) {
			t.Errorf("%+v: got %s and %s", tt, got, said)
		}
	}
}

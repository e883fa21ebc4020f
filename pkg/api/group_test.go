package api

import (
	"errors"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestRefused(t *testing.T) {
	for name, tc := range map[string]struct {
		login login
		does  string
	}{
		"no such group":         {login{}, "sudo holdfast agent install creates the group holdfast"},
		"not in the group":      {login{group: true}, "sudo usermod -aG holdfast ada and log in again"},
		"in it since the login": {login{group: true, member: true}, "was added to it after this login: log in again"},
		"in it all along":       {login{group: true, member: true, active: true}, "sudo systemctl restart holdfast"},
	} {
		tc.login.user = "ada"
		err := permissionError("/run/holdfast/api.sock", tc.login)
		if !errors.Is(err, holdfast.ErrForbidden) || !strings.Contains(err.Error(), tc.does) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

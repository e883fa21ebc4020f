package api

import (
	"fmt"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
)

// User is somebody who may talk to the cluster from elsewhere.
type User struct {
	Name    string        `json:"name"`
	Role    holdfast.Role `json:"role"`
	Apps    []string      `json:"apps,omitempty" doc:"That he may see and touch; none: all"`
	Since   time.Time     `json:"since"`
	Expires time.Time     `json:"expires" doc:"When the newest certificate ends"`
	Once    bool          `json:"once,omitempty" doc:"It is not renewed"`
}

// Scope says what a user may do, and of which apps.
func (u User) Scope() string { return scopeText(u.Role, u.Apps) }

func scopeText(role holdfast.Role, apps []string) string {
	if len(apps) == 0 {
		return string(role) + " of all apps"
	}
	return fmt.Sprintf("%s of %s", role, strings.Join(apps, ", "))
}

// CallerView is who sends requests.
type CallerView struct {
	Who  string        `json:"who"`
	Role holdfast.Role `json:"role"`
	Apps []string      `json:"apps,omitempty" doc:"That he may see and touch; none: all"`
}

// UserRequest asks for a user. The key that the certificate is for stays where the request was made.
type UserRequest struct {
	Name    string        `json:"name" minLength:"1" maxLength:"63"`
	Role    holdfast.Role `json:"role" enum:"admin,deployer,viewer"`
	Apps    []string      `json:"apps,omitempty" maxItems:"100" doc:"That he may see and touch; none: all"`
	Life    int           `json:"life,omitempty" minimum:"60" maximum:"31622400" doc:"Seconds that a certificate is good for; 90 days when left out"`
	Once    bool          `json:"once,omitempty" doc:"Let him not renew it"`
	Replace bool          `json:"replace,omitempty" doc:"Also when there is a user of that name, whose certificate is refused then"`
	Request []byte        `json:"request" doc:"Certificate request, DER"`
}

// UserChange is what a user is to be from now on. What is left out stays as it is.
type UserChange struct {
	Role holdfast.Role `json:"role,omitempty" enum:"admin,deployer,viewer"`
	Apps *[]string     `json:"apps,omitempty" maxItems:"100" doc:"That he may see and touch; empty: all"`
}

// UserGrant is a user's certificate, and what he needs to use it.
type UserGrant struct {
	User        User              `json:"user"`
	Certificate string            `json:"certificate" doc:"PEM"`
	Root        string            `json:"root" doc:"Certificate of the cluster, PEM"`
	Nodes       map[string]string `json:"nodes" doc:"Where to reach the cluster, host:port by node ID"`
}

package api

import (
	"fmt"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// User is an identity that may call the API remotely.
type User struct {
	Name    string        `json:"name"`
	Role    holdfast.Role `json:"role"`
	Apps    []string      `json:"apps,omitempty" doc:"Apps that the user may access; empty means all"`
	Since   time.Time     `json:"since"`
	Expires time.Time     `json:"expires" doc:"Expiry of the newest certificate"`
	Once    bool          `json:"once,omitempty" doc:"The certificate cannot be renewed"`
}

// Scope describes the user's role and apps in words.
func (u User) Scope() string { return scopeText(u.Role, u.Apps) }

func scopeText(role holdfast.Role, apps []string) string {
	if len(apps) == 0 {
		return string(role) + " of all apps"
	}
	return fmt.Sprintf("%s of %s", role, strings.Join(apps, ", "))
}

// CallerView is the identity and permissions of the client.
type CallerView struct {
	Who  string        `json:"who"`
	Role holdfast.Role `json:"role"`
	Apps []string      `json:"apps,omitempty" doc:"Apps that the caller may access; empty means all"`
}

// UserRequest is a request to create a user. The private key stays with the client.
type UserRequest struct {
	Name     string        `json:"name" minLength:"1" maxLength:"63"`
	Role     holdfast.Role `json:"role" enum:"admin,deployer,viewer,allocator,metrics"`
	Apps     []string      `json:"apps,omitempty" maxItems:"100" doc:"Apps that the user may access; empty means all"`
	Lifetime int           `json:"lifetime,omitempty" minimum:"60" maximum:"31622400" doc:"Certificate lifetime in seconds; default 90 days"`
	Once     bool          `json:"once,omitempty" doc:"Do not allow renewal"`
	Replace  bool          `json:"replace,omitempty" doc:"Replace an existing user of this name and revoke that user's certificate"`
	Request  []byte        `json:"request" doc:"Certificate signing request, DER"`
}

// UserChange updates a user. Omitted fields are unchanged.
type UserChange struct {
	Role holdfast.Role `json:"role,omitempty" enum:"admin,deployer,viewer,allocator,metrics"`
	Apps *[]string     `json:"apps,omitempty" maxItems:"100" doc:"Apps that the user may access; empty means all"`
}

// UserGrant is a user's certificate with the information needed to connect.
type UserGrant struct {
	User        User              `json:"user"`
	Certificate string            `json:"certificate" doc:"PEM"`
	Root        string            `json:"root" doc:"The cluster's CA certificate, PEM"`
	Nodes       map[string]string `json:"nodes" doc:"Member addresses as host:port, by node ID"`
}

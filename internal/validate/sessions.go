package validate

import (
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	longestSessionTTL = holdfast.Duration(400 * 24 * time.Hour) // the browsers' limit for cookies
	longestHandOver   = holdfast.Duration(10 * time.Minute)
)

var variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

func sessions(at At, spec *holdfast.Spec) {
	s := spec.Sessions
	if s == nil {
		return
	}
	in := at.Key("x-holdfast", "sessions")
	if !slices.Contains([]holdfast.SessionMode{holdfast.SharedSessions, holdfast.OwnedSessions, holdfast.SealedSessions, holdfast.StickySessions}, s.Mode) {
		in.Key("mode").bad("unknown session mode %q: use shared, owned, sealed or sticky", s.Mode)
		return
	}
	sessionStore(in, s)
	sessionOwners(in, s)
	if spec.OneOff != nil { // it has its service's sessions but none of its routes
		return
	}
	switch {
	case spec.Mode == holdfast.Job && s.Keyspace == "":
		at.Key("x-holdfast", "sessions").bad("a job cannot have sessions of its own: use those of a service, with sessions: {keyspace: SERVICE}")
		return
	case spec.Fleet != nil: // its servers claim their sessions themselves
	case s.By.OfDatagrams():
		datagramSessions(at, spec)
	case s.Mode != holdfast.SharedSessions && len(spec.Routes) == 0:
		at.Key("x-holdfast", "sessions").bad("%s sessions require a route: give the service a route", s.Mode)
	case s.By.Claim != "" && !slices.ContainsFunc(spec.Routes, func(r holdfast.Route) bool { return r.Auth != nil && r.Auth.JWT != nil }):
		at.Key("x-holdfast", "sessions", "by", "claim").bad("no route verifies tokens, so clients could forge the claim: give the service auth: {jwt: …}")
	}
	for _, name := range s.Env {
		if slices.ContainsFunc(spec.Process.Env, func(v string) bool { return strings.HasPrefix(v, name+"=") }) {
			at.Key("environment", name).bad("sessions sets %s: remove it here, or choose another variable with sessions: {env: …}", name)
		}
	}
}

// datagramSessions checks sessions that are keyed by UDP datagrams.
func datagramSessions(at At, spec *holdfast.Spec) {
	if !slices.ContainsFunc(spec.Ports, func(p holdfast.Port) bool { return p.Protocol == "udp" && p.Mode == "ingress" }) {
		at.Key("x-holdfast", "sessions", "by").bad("UDP sessions require a published UDP port in mode ingress")
	}
	if spec.Sessions.Resume {
		at.Key("x-holdfast", "sessions", "resume").bad("resume applies only to WebSockets: UDP datagrams always go to the next owner")
	}
}

func sessionStore(at At, s *holdfast.Sessions) {
	notNegative(at, s.MaxBytes, s.MaxKey, s.MaxValue)
	between(at.Key("max_keys"), s.MaxKeys, 0, MaxSessionKeys)
	const longestKey, longestValue = 1<<16 - 1, 64 << 20
	if s.MaxKey > longestKey {
		at.Key("max_key").bad("the maximum is %d bytes", longestKey)
	}
	if s.MaxValue > longestValue {
		at.Key("max_value").bad("the maximum is %d bytes", longestValue)
	}
	for _, name := range s.Env {
		if !variableName.MatchString(name) {
			at.Key("env").bad("%q is not a valid variable name", name)
		}
	}
	tuned := s.MaxBytes > 0 || s.MaxKeys > 0 || s.MaxKey > 0 || s.MaxValue > 0 || s.StaleOK || s.InMemory
	switch {
	case s.Keyspace == "":
	case s.Mode != holdfast.SharedSessions:
		at.Key("keyspace").bad("keyspace does not apply to %s sessions", s.Mode)
	case tuned || s.Store != "":
		at.Key("keyspace").bad("the keyspace belongs to %s: set store, limits, durability and stale_ok there", s.Keyspace)
	}
	if s.Store == "" {
		return
	}
	u, err := url.Parse(s.Store)
	if err != nil || u.Host == "" || !slices.Contains([]string{"redis", "rediss", "valkey", "valkeys"}, u.Scheme) {
		at.Key("store").bad("want redis://HOST:PORT, or rediss:// for TLS")
		return
	}
	if tuned {
		at.Key("store").bad("limits, durability and stale_ok apply only to the built-in session store: set them in %s itself", u.Redacted())
	}
}

func sessionOwners(at At, s *holdfast.Sessions) {
	notNegative(at, s.TTL, s.HandOver)
	if s.TTL > longestSessionTTL {
		at.Key("ttl").bad("the maximum is %s", longestSessionTTL)
	}
	if s.HandOver > longestHandOver {
		at.Key("hand_over").bad("the maximum is %s", longestHandOver)
	}
	if s.Mode == holdfast.StickySessions && s.By.Cookie != "" && !s.By.Generate {
		at.Key("by", "made_here").bad("the gateway always creates the cookie of a sticky session, because it identifies the replica")
	}
	by, name := at.Key("by"), s.By
	between(by.Key("segment"), name.Segment, 0, MaxSegment)
	between(by.Key("token", "at"), name.Token.At, 0, MaxTokenAt)
	between(by.Key("token", "bytes"), name.Token.Bytes, 0, MaxTokenBytes)
	n := count(name.Cookie != "", name.Header != "", name.Query != "", name.Claim != "", name.Segment > 0, name.Token.Bytes > 0, name.Client, name.Flow)
	switch {
	case n != 1 && s.Mode != holdfast.SharedSessions:
		by.bad("set one of cookie, header, query, segment, claim or client; for UDP, token or flow")
	case name.Cookie != "" && !isToken(name.Cookie):
		by.Key("cookie").bad("%q is not a valid cookie name", name.Cookie)
	case name.Header != "" && !isToken(name.Header):
		by.Key("header").bad("%q is not a valid header name", name.Header)
	}
}

// Keyspaces checks the keyspaces that the services of a Compose file share. The planner checks
// those of services that d leaves out.
func Keyspaces(at At, d *holdfast.Deployment) {
	for i := range d.Services {
		s := &d.Services[i]
		of, key := s.Sessions.GuestOf(), at.Key(section(s), s.Name, "x-holdfast", "sessions", "keyspace")
		switch owner := slices.IndexFunc(d.Services, func(other holdfast.Spec) bool { return other.Name == of }); {
		case of == "":
		case owner >= 0:
			sharedKeyspace(key, &d.Services[owner])
		case d.Orphan(of):
			key.bad("the app has no service %s: name one with sessions: shared", of)
		}
	}
}

// sharedKeyspace checks the service whose keyspace another one uses.
func sharedKeyspace(at At, owner *holdfast.Spec) {
	switch s := owner.Sessions; {
	case s == nil || s.Mode != holdfast.SharedSessions:
		at.bad("%s has no keyspace to share: give it sessions: shared", owner.Name)
	case s.Keyspace != "":
		at.bad("%s has no keyspace of its own: name the service that owns the keyspace", owner.Name)
	case s.Store != "":
		at.bad("%s does not use the session store: replace keyspace with the same store", owner.Name)
	}
}

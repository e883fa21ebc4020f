package compose

import (
	"cmp"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	defaultSessionEnv = "REDIS_URL"
	defaultSessionTTL = holdfast.Duration(24 * time.Hour)
)

// sessionKeys lists the keys that each session mode accepts besides mode. Owned sessions accept all
// of them but keyspace.
var sessionKeys = map[holdfast.SessionMode][]string{
	holdfast.SharedSessions: {"keyspace", "env", "durability", "store", "max_bytes", "max_keys", "max_key", "max_value", "stale_ok"},
	holdfast.OwnedSessions:  {"by", "ttl", "hand_over", "resume", "env", "durability", "store", "max_bytes", "max_keys", "max_key", "max_value", "stale_ok"},
	holdfast.StickySessions: {"by"},
	holdfast.SealedSessions: {"ttl"},
}

// readSessions reads x-holdfast.sessions, which is a mode or a mapping.
func (e *entry) readSessions(r *reader) *holdfast.Sessions {
	v, ok := r.get("sessions")
	if !ok {
		return nil
	}
	if mode, short := v.(string); short {
		v = map[string]any{"mode": mode}
	}
	o := e.read(r.at("sessions"), v)
	s := &holdfast.Sessions{Mode: cmp.Or(holdfast.SessionMode(o.text("mode")), holdfast.SharedSessions)}
	keys, known := sessionKeys[s.Mode]
	if !known {
		return s
	}
	for _, key := range sortedKeys(o.m) {
		if !slices.Contains(keys, key) && (key == "keyspace" || slices.Contains(sessionKeys[holdfast.OwnedSessions], key)) {
			e.bad(o.at(key), "%s does not apply to %s sessions", key, s.Mode)
			o.known = append(o.known, key)
		}
	}
	if slices.Contains(keys, "store") {
		e.sessionStorage(o, s)
	}
	if slices.Contains(keys, "keyspace") {
		if s.Keyspace = o.text("keyspace"); s.Keyspace == e.name { // so that all services can use one YAML anchor
			s.Keyspace = ""
		}
		if _, given := o.m["durability"]; given && s.Keyspace != "" && !s.InMemory { // validation cannot tell this from the default
			e.bad(o.at("durability"), "the keyspace belongs to %s: set its durability there", s.Keyspace)
		}
	}
	e.sessionOwnership(o, s, keys)
	o.done()
	return s
}

// sessionStorage reads the session store settings.
func (e *entry) sessionStorage(o *reader, s *holdfast.Sessions) {
	s.Env = e.sessionEnv(o)
	if len(s.Env) == 0 && s.Mode == holdfast.SharedSessions {
		s.Env = []string{defaultSessionEnv}
	}
	switch d := o.text("durability"); d {
	case "", "fsync":
	case "memory":
		s.InMemory = true
	default:
		e.bad(o.at("durability"), "unknown durability %q: use fsync or memory", d)
	}
	s.Store = o.text("store")
	s.MaxBytes = o.size("max_bytes", 0)
	s.MaxKeys = int64(o.numberOr("max_keys", 1, validate.MaxSessionKeys, 0))
	s.MaxKey, s.MaxValue = o.size("max_key", 0), o.size("max_value", 0)
	s.StaleOK = o.flag("stale_ok")
}

// sessionOwnership reads the settings for session IDs, TTL and handover. keys are those that the
// mode accepts.
func (e *entry) sessionOwnership(o *reader, s *holdfast.Sessions, keys []string) {
	if slices.Contains(keys, "by") {
		s.By = e.sessionName(o)
	}
	if s.Mode == holdfast.SealedSessions {
		s.By.Cookie = e.cookie("holdfast_sealed")
	}
	if slices.Contains(keys, "ttl") {
		s.TTL = o.duration("ttl", defaultSessionTTL, false)
	}
	if slices.Contains(keys, "hand_over") {
		s.HandOver = o.duration("hand_over", 0, true)
		s.Resume = o.flag("resume")
	}
}

// cookie returns a cookie name unique to the service, since services may share a host.
func (e *entry) cookie(kind string) string { return kind + "." + e.project.Name + "." + e.name }

// sessionName reads by: client, or a mapping with one key.
func (e *entry) sessionName(o *reader) (name holdfast.SessionName) {
	v, given := o.get("by")
	switch {
	case !given:
		return holdfast.SessionName{Cookie: e.cookie("holdfast_session"), Generate: true}
	case v == "client":
		return holdfast.SessionName{Client: true}
	case v == "flow":
		return holdfast.SessionName{Flow: true}
	}
	by := e.read(o.at("by"), v)
	name.Cookie, name.Header, name.Query, name.Claim = by.text("cookie"), by.text("header"), by.text("query"), by.text("claim")
	name.Segment, _ = by.number("segment", 1, validate.MaxSegment)
	name.Token = e.datagramToken(by)
	name.Generate = name.Cookie != ""
	if _, given := by.get("made_here"); given {
		if name.Generate = by.flag("made_here"); name.Cookie == "" {
			e.bad(by.at("made_here"), "made_here requires cookie")
		}
	}
	by.done()
	return name
}

// datagramToken reads token, the position of the session ID in a datagram.
func (e *entry) datagramToken(by *reader) (token holdfast.DatagramToken) {
	v, given := by.get("token")
	if !given {
		return token
	}
	r := e.read(by.at("token"), v)
	token.At, _ = r.number("at", 0, validate.MaxTokenAt)
	if token.Bytes, given = r.number("bytes", 1, validate.MaxTokenBytes); !given {
		e.bad(by.at("token"), "specify which bytes of a datagram identify its session: {at: 0, bytes: 8}")
		token.Bytes = 1 // keep the token set, to avoid a second error
	}
	r.done()
	return token
}

// sessionEnv reads the names of the variables that get the store's URL.
func (e *entry) sessionEnv(o *reader) []string {
	var names []string
	if name, one := o.m["env"].(string); one {
		o.known = append(o.known, "env")
		names = []string{name}
	} else {
		names = o.texts("env")
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// sessions sets the spec's session configuration.
func (e *entry) sessions() {
	s := e.x.Sessions
	if s == nil {
		return
	}
	if s.Mode == holdfast.StickySessions {
		e.remark(at("x-holdfast", "sessions"), "sticky sessions are lost when their replica stops, including on every update: shared, owned and sealed sessions survive")
	}
	e.spec.Sessions = s
}

package session

import (
	"crypto/sha256"
	"maps"
)

// Guest is a service that uses the keyspace of another one.
type Guest struct{ Name, Of string }

// Admit replaces the set of guests, by password. It disconnects the guests that are not in it.
func (s *Server) Admit(byPassword map[string]Guest) {
	guests, admitted := map[[sha256.Size]byte]Guest{}, map[Guest]bool{}
	for password, g := range byPassword {
		guests[sha256.Sum256([]byte(password))], admitted[g] = g, true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if maps.Equal(s.guests, guests) {
		return
	}
	s.guests = guests
	revoked := func(c *conn) bool { return c.guest != "" && !admitted[Guest{c.guest, c.service.Name}] }
	for _, l := range s.loops {
		l.post(func() { l.each(revoked, l.close) })
	}
}

package main

import (
	"context"
	"time"

	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/bench/must"
)

// sessions measures the cost of routing owned and sticky sessions, compared with stateless
// requests, on both the event loop and net/http engines.
func (b *bench) sessions(ctx context.Context, rounds int) {
	kept := must.Get(session.New(session.Config{Loops: 1}))
	defer kept.Close()
	must.Do(kept.Open(session.Service{Name: "bench/web", Passwords: []string{benchSecret}}, nil))
	at := must.Get(kept.Listen(ctx, "127.0.0.1:0"))
	script := b.write("sessions.lua", manySessions)
	before := len(b.proxies)
	for i, c := range [][]string{
		{"loops", "loops"}, {"owned", "loops", "owned", at.String()}, {"sticky", "loops", "sticky", at.String()}, {"std", "std"},
	} {
		b.gateway(ctx, c[0], c[1], 18130+i, c[2:]...).script = script
	}
	b.turns("10,000 sessions, 200 bytes, 64 connections; ratios to the loops without", rounds, b.proxies[before:],
		func(p *proxy) sample { return b.wrk(ctx, p, p.url(200), 64) })
}

// manySessions is a wrk script that cycles through the sessions.
const manySessions = `local all, i = {}, 0
init = function()
	for n = 1, 10000 do all[n] = wrk.format("GET", nil, {["X-Session"] = "s" .. n}) end
end
request = function()
	i = i % #all + 1
	return all[i]
end
`

const benchSecret = "bench"

// seedSessions enables sessions for the service, keyed by a header.
func seedSessions(tx *store.Tx, mode string) {
	seed(tx, holdfast.Spec{Sessions: &holdfast.Sessions{
		Mode: holdfast.SessionMode(mode), By: holdfast.SessionName{Header: "X-Session"}, TTL: holdfast.Duration(time.Hour),
	}})
	tx.Put(&holdfast.Keyspace{App: "bench", Service: "web", ID: "bench", Password: benchSecret})
}

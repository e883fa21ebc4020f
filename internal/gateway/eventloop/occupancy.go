package eventloop

import "context"

// Occupancy counts the clients of the replicas that keep theirs, by replica ID. A client is a TCP connection, a WebSocket or an answered
// UDP flow that has lasted for Flows.Settle, which excludes single queries. A flow must also have had traffic within Flows.Quiet.
// The result is incomplete if ctx is done first.
func (s *Server) Occupancy(ctx context.Context) map[string]int {
	counted := make(chan map[string]int, len(s.loops))
	for _, l := range s.loops {
		l.post(func() { counted <- l.occupancy() })
	}
	all := map[string]int{}
	for range s.loops {
		select {
		case <-ctx.Done():
		case clients := <-counted:
			for id, n := range clients {
				all[id] += n
			}
		}
	}
	return all
}

func (l *loop) occupancy() map[string]int {
	clients, limits, now := map[string]int{}, l.srv.cfg.Flows, l.srv.cfg.Set.Now()
	for _, b := range l.conns {
		if b == nil || b.front || b.ep == nil || !b.ep.Replica.KeepsClients {
			continue
		}
		if f := b.flow; f != nil && f.settled && !f.moved && now-f.active < limits.Quiet ||
			b.phase == relaying && now-b.x.began >= limits.Settle {
			clients[b.ep.Replica.ID]++
		}
	}
	return clients
}

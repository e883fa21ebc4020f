package sidecar

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/holdfast/holdfast/internal/agones"
	"github.com/holdfast/holdfast/internal/agones/sdkpb"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func view(allocations ...*holdfast.Allocation) agones.View {
	return agones.View{
		Replica: holdfast.Replica{ID: "game-room-1-abc", App: "game", Service: "room"}, Allocations: allocations, Address: "192.0.2.1",
		Fleet: holdfast.Fleet{
			HealthTimeout: holdfast.Duration(15 * time.Second),
			Counters:      map[string]holdfast.Counter{"rooms": {Count: 1, Capacity: 10}}, Lists: map[string]holdfast.Counter{"players": {Capacity: 2}},
		},
	}
}

// rest makes a request such as "POST /ready {}", and returns the status and the body without spaces.
func rest(s *state, request string) (int, string) {
	words := append(strings.SplitN(request, " ", 3), "")
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest(words[0], words[1], strings.NewReader(words[2])))
	return w.Code, strings.ReplaceAll(w.Body.String(), " ", "")
}

// The requests and responses follow the examples in Agones' REST reference. The official gRPC client is tested in test/e2e.
func TestREST(t *testing.T) {
	s := newState()
	s.setView(view())
	for _, c := range []struct {
		request string
		status  int
		has     string
	}{
		{"GET /gameserver", 200, `"state":"Scheduled","address":"192.0.2.1"`},
		{"POST /ready {}", 200, "{}"},
		{"POST /health", 200, "{}"},
		{`POST /reserve {"seconds": "5"}`, 200, "{}"},
		{"GET /gameserver", 200, `"state":"Ready"`}, // until the cluster has recorded it
		{`PUT /metadata/label {"key": "map", "value": "harbor"}`, 200, "{}"},
		{`PUT /metadata/label {"key": "a b", "value": ""}`, 400, `"code":3`},
		{`PUT /metadata/annotation {"key": "motd", "value": "¡hola!"}`, 200, "{}"},
		{"GET /gameserver", 200, `"annotations":{"agones.dev/sdk-motd":"¡hola!"},"labels":{"agones.dev/fleet":"room","agones.dev/sdk-map":"harbor"}`},
		{"GET /v1beta1/counters/rooms", 200, `{"name":"rooms","count":"1","capacity":"10"}`},
		{`PATCH /v1beta1/counters/rooms {"countDiff": "-2"}`, 400, `"code":11`},
		{`PATCH /v1beta1/counters/rooms {"countDiff": "9223372036854775807"}`, 400, `"code":11`},
		{`PATCH /v1beta1/counters/rooms {"count": "5", "countDiff": 1}`, 200, `"count":"6"`},
		{`PATCH /v1beta1/counters/rooms {"capacity": "4"}`, 200, `"count":"4","capacity":"4"`},
		{`PATCH /v1beta1/counters/rooms {"capacity": "-1"}`, 400, `"code":11`},
		{"GET /v1beta1/counters/halls", 404, `"code":5`},
		{`POST /v1beta1/lists/players:addValue {"value": "ada"}`, 200, `"values":["ada"]`},
		{`POST /v1beta1/lists/players:addValue {"value": "ada"}`, 409, `"code":6`},
		{`PATCH /v1beta1/lists/players {"values": ["bo", "bo", "cy", "di"]}`, 200, `"capacity":"2","values":["bo","cy"]`},
		{`POST /v1beta1/lists/players:addValue {"value": "ada"}`, 400, `"code":11`},
		{`PATCH /v1beta1/lists/players?update_mask=capacity {"capacity": 3, "values": []}`, 200, `"capacity":"3","values":["bo","cy"]`},
		{`PATCH /v1beta1/lists/players?update_mask=size {}`, 400, `"code":3`},
		{`POST /v1beta1/lists/players:removeValue {"value": "bo"}`, 200, `"values":["cy"]`},
		{`POST /v1beta1/lists/players:removeValue {"value": "bo"}`, 404, `"code":5`},
		{`PATCH /v1beta1/lists/players {"values": []}`, 200, `"values":[]`},
		{"POST /ready {", 400, `"code":3`},
		{"POST /alpha/player/connect {}", 501, "usealist"},
		{"POST /shutdown {}", 200, "{}"},
		{"POST /ready {}", 200, "{}"},
		{"GET /gameserver", 200, `"state":"Shutdown"`},
	} {
		if status, body := rest(s, c.request); status != c.status || !strings.Contains(body, c.has) {
			t.Errorf("%s: %d %s, want %d and %s", c.request, status, body, c.status, c.has)
		}
	}
}

func TestWatch(t *testing.T) {
	s := newState()
	s.setView(view())
	server := httptest.NewServer(s)
	defer server.Close()
	resp, err := http.Get(server.URL + "/watch/gameserver")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	conn, _, err := websocket.Dial(t.Context(), server.URL+"/watch/gameserver", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.CloseNow()
	lines := bufio.NewReader(resp.Body)
	for _, want := range []string{"Scheduled", "Ready"} {
		line, _ := lines.ReadString('\n')
		_, message, _ := conn.Read(t.Context())
		if !strings.HasPrefix(line, `{"result":{`) || !strings.Contains(line, `"`+want+`"`) || line != string(message)+"\n" {
			t.Errorf("want state %s in the line %s and the message %s", want, line, message)
		}
		rest(s, "POST /ready")
	}
}

func TestWatchersSeeEachAllocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, tickets := newState(), ""
		s.setView(view())
		go s.watch(t.Context(), func(g *sdkpb.GameServer) error { tickets += g.ObjectMeta.Annotations["ticket"]; return nil })
		share := func(id string) *holdfast.Allocation {
			return &holdfast.Allocation{ID: id, Request: holdfast.AllocationRequest{Annotations: map[string]string{"ticket": id}}}
		}
		synctest.Wait()
		s.setView(view(share("a"), share("b")))
		s.setView(view(share("c"), share("a"), share("b"))) // by the slower clock of a new leader
		if synctest.Wait(); tickets != "abc" {
			t.Errorf("the server saw the tickets %q", tickets)
		}
	})
}

func TestAllocationsAndHealthThroughTheRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, views, reports := newState(), make(chan agones.View), make(chan agones.Report, 100)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go agones.Relay{
			Dial: func(context.Context) (net.Conn, error) {
				agent, sidecar := net.Pipe()
				go s.serveAgent(sidecar)
				return agent, nil
			},
			Views: func(ctx context.Context, send func(agones.View) error) (err error) {
				for err == nil {
					select {
					case v := <-views:
						err = send(v)
					case <-ctx.Done():
						err = ctx.Err()
					}
				}
				return err
			},
		}.Run(ctx, func(r agones.Report) { reports <- r })
		var last agones.Report
		expect := func(after time.Duration, sees string, reported holdfast.GameState, reuses int) {
			t.Helper()
			for time.Sleep(after); len(reports) > 0; {
				last = <-reports
			}
			if _, body := rest(s, "GET /gameserver"); !strings.Contains(body, `"state":"`+sees+`"`) || last.Status.State != reported || last.Status.Reuses != reuses {
				t.Errorf("the server sees %s and the agent %+v; want %s, %s and %d", body, last, sees, reported, reuses)
			}
		}
		const soon = 100 * time.Millisecond
		match := func(reuses int) agones.View {
			return view(&holdfast.Allocation{State: holdfast.AllocationActive, Reuses: reuses, Since: time.Now()})
		}

		views <- match(0) // it resumes a match, so its first Ready does not end that
		expect(time.Hour, "Scheduled", "", 0)
		rest(s, "POST /ready")
		expect(soon, "Allocated", holdfast.GameReady, 0)
		rest(s, "POST /ready")
		rest(s, "POST /ready")
		expect(soon, "Ready", holdfast.GameReady, 1)
		rest(s, "POST /allocate")
		expect(soon, "Ready", holdfast.GameAllocated, 1)
		views <- match(1)
		expect(soon, "Allocated", holdfast.GameAllocated, 1)
		rest(s, "POST /ready")
		rest(s, `POST /reserve {"seconds": 5}`)
		expect(soon, "Ready", holdfast.GameReserved, 2)
		reserved := view()
		reserved.Reserved = true
		views <- reserved
		expect(4*time.Second, "Reserved", holdfast.GameReserved, 2)
		expect(2*time.Second, "Ready", holdfast.GameReady, 2)
		rest(s, "POST /health")
		expect(14*time.Second, "Ready", holdfast.GameReady, 2)
		if expect(2*time.Second, "Unhealthy", holdfast.GameReady, 2); last.Unhealthy == "" {
			t.Error("the agent does not know")
		}
	})
}

func FuzzREST(f *testing.F) {
	f.Add("PATCH", "/v1beta1/lists/players", "update_mask=values", `{"values": ["a"]}`)
	f.Add("PATCH", "/v1beta1/counters/rooms", "", `{"capacity": 3, "countDiff": 1}`)
	f.Add("POST", "/v1beta1/lists/players:addValue", "", `{"value": "a"}`)
	f.Add("PUT", "/metadata/label", "", `{"key": "a"}`)
	f.Fuzz(func(t *testing.T, method, path, query, body string) {
		s, r := newState(), httptest.NewRequest(http.MethodGet, "/", strings.NewReader(body))
		s.setView(view())
		r.Method, r.URL.Path, r.URL.RawQuery = method, path, query
		_, _ = s.serveREST(r)
		for name, c := range s.reportLocked().Status.Counters {
			if c.Count < 0 || c.Count > c.Capacity {
				t.Errorf("%s is %+v", name, c)
			}
		}
	})
}

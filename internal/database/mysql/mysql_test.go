package mysql

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type at = holdfast.DatabasePosition

func TestMySQLTransactions(t *testing.T) {
	parse := func(text string) transactions { return mysqlTransactions(parseMySQLSet(text), nil, "marker") }
	primary := parse("a:11#7:12#9,a:1-10,\nb:1-5:7:tag:1-2,marker:1:3")
	if want := (at{Timeline: 3, Offset: 22}); primary.Position != want {
		t.Errorf("the position is %v, want %v", primary.Position, want)
	}
	for standby, prefix := range map[string]bool{
		"": true, "a:1-12,marker:1": true, "b:tag:1": true, "a:1-13": false, "b:1-7": false, "b:tag:3": false, "marker:1-2": false, "c:1": false,
	} {
		if got := primary.All.contains(parse(standby).Last); got != prefix {
			t.Errorf("%q is a prefix: %v", standby, got)
		}
	}
}

func TestMariaDBTransactions(t *testing.T) {
	parse := func(text string) transactions {
		ids := strings.NewReplacer("T1", fmt.Sprint(timelineIDs+1), "T2", fmt.Sprint(timelineIDs+2), "T3", fmt.Sprint(timelineIDs+3), "S", fmt.Sprint(uint64(standbyIDs+5)))
		return mariadbTransactions(parseMariaDBList(ids.Replace(text)))
	}
	primary := parse("0-T1-100,0-T3-120,0-T1-90,7-1-4")
	for standby, want := range map[string]struct {
		position at
		prefix   bool
	}{
		"":                 {at{}, true},
		"0-1-3,0-T1-100":   {at{Timeline: 1, Offset: 100}, true}, // the primary is a clone, and lacks the oldest history
		"0-T3-120,7-1-4":   {at{Timeline: 3, Offset: 124}, true},
		"0-T1-101":         {at{Timeline: 1, Offset: 101}, false}, // a former primary
		"0-T1-99,0-T2-100": {at{Timeline: 2, Offset: 100}, false}, // an abandoned promotion
		"0-T3-110,S-S-50":  {at{Timeline: 3, Offset: 110}, false}, // writes on a standby
	} {
		own := parse(standby)
		if prefix := primary.All.contains(own.Last); own.Position != want.position || prefix != want.prefix {
			t.Errorf("%q: at %v, prefix %v", standby, own.Position, prefix)
		}
	}
}

// A member that is not the primary of the requested timeline serves nothing, whatever the request.
func FuzzPeerRequest(f *testing.F) {
	f.Add(`{"node":"a","timeline":2,"lag":5}`)
	f.Add("a:1-0:x#,0-1-")
	f.Fuzz(func(t *testing.T, body string) {
		mysqlTransactions(parseMySQLSet(body), nil, "")
		mariadbTransactions(parseMariaDBList(body))
		e, w := New(driver.Config{}), httptest.NewRecorder()
		e.startSource(2)
		defer e.endSource()
		if e.ServeHTTP(w, httptest.NewRequest(http.MethodPost, clonePath, strings.NewReader(body))); w.Code == http.StatusOK {
			t.Errorf("status %d", w.Code)
		}
	})
}

func TestHasFilter(t *testing.T) {
	for _, c := range []struct {
		status row
		want   bool
	}{
		{nil, false},
		{row{"replica_io_running": "Yes", "replicate_do_db": "", "replicate_ignore_table": ownFilter}, false},
		{row{"replicate_ignore_table": ownFilter + ",shop.orders"}, true},
		{row{"replicate_wild_ignore_table": "shop.%"}, true},
	} {
		if hasFilter(c.status) != c.want {
			t.Errorf("%v: want %t", c.status, c.want)
		}
	}
}

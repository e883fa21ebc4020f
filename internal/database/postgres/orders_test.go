package postgres

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A member that served or sealed such data would win an election with fewer commits than it claims.
func TestUnusableDataIsReportedAsEmpty(t *testing.T) {
	for name, c := range map[string]struct {
		files    []string
		state    *driver.State // nil if the data is not known to belong to the database
		sealOnly bool
	}{
		"the volume was emptied":    {state: &driver.State{}},
		"the data has no record":    {files: []string{"PG_VERSION"}},
		"a rewind was interrupted":  {files: []string{"PG_VERSION"}, state: &driver.State{Step: driver.Rewinding}},
		"it was promoted by hand":   {files: []string{"PG_VERSION", standbyMarker}, state: &driver.State{}},
		"a clone is not consistent": {files: []string{"PG_VERSION", standbySignal}, state: &driver.State{Pending: 2}, sealOnly: true},
	} {
		for role, obey := range map[database.Role]func(*Engine, context.Context, database.Orders, database.Monitor) error{
			database.Lead: (*Engine).Lead, database.Seal: (*Engine).Seal,
		} {
			if c.sealOnly && role != database.Seal {
				continue
			}
			e := engineWith(t, c.files...)
			if c.state != nil {
				must(t, e.Save(*c.state))
			}
			ctx, cancel := context.WithCancel(t.Context())
			var got holdfast.MemberState
			err := obey(e, ctx, database.Orders{SystemID: "7001", Timeline: 2, Promote: true}, reportTo(func(st holdfast.MemberStatus) {
				got = st.State
				cancel()
			}))
			if cancel(); got != holdfast.MemberEmpty {
				t.Errorf("%s, ordered to %s: it reported %q and returned %v", name, role, got, err)
			}
		}
	}
}

func TestLeadRefusesDataThatItMustNotServe(t *testing.T) {
	for name, c := range map[string]struct {
		version string // in PG_VERSION; "" if there is no such file
		file    string
		orders  database.Orders
		want    string
	}{
		"a standby without a promotion": {"17", standbySignal, database.Orders{SystemID: "7001"}, "no promotion was ordered"},
		"another version in the record": {"16", "base", database.Orders{SystemID: "7001", Version: "16"}, "use an image of version 16"},
		"adopting a standby":            {"17", standbySignal, database.Orders{}, "may be outdated"},
		"adopting another version":      {"16", "base", database.Orders{}, "use an image of version 16"},
		"creating among other files":    {"", "photos", database.Orders{}, "is not empty"},
	} {
		e := engineWith(t, c.file)
		if c.version != "" {
			must(t, e.WriteData("PG_VERSION", c.version+"\n"))
		}
		if c.orders.SystemID != "" {
			must(t, e.Save(driver.State{}))
		}
		if err := e.Lead(t.Context(), c.orders, ignored); !strings.Contains(fmt.Sprint(err), c.want) || !e.Exists(c.file) {
			t.Errorf("%s: got %v, want %q; its file exists: %t", name, err, c.want, e.Exists(c.file))
		}
	}
}

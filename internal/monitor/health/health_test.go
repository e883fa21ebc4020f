package health

import (
	"context"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/cert"
	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestMeasure(t *testing.T) {
	var r Reporter
	day := func(n int) time.Time { return time.Now().AddDate(0, 0, n) }
	p := Probes{
		Certificate: func() (time.Time, time.Time) { return day(-20), day(10) }, // renewal is only just due
		Hosts: func(context.Context) (map[string]cert.Validity, error) {
			return map[string]cert.Validity{"old": {From: day(-80), Until: day(10)}, "short-lived": {From: day(-1), Until: day(5)}}, nil
		},
	}
	h := holdfast.NodeHealth{BackupError: "from before the restart"}
	for i, available := range []int64{12, 9, 14, 15} {
		p.Disk = func() (diskspace.Space, error) { return diskspace.Space{Free: available, Size: 100}, nil }
		if h = r.measure(t.Context(), h, p); h.DiskLow != (i == 1 || i == 2) {
			t.Errorf("with %d%% available: %+v", available, h)
		}
	}
	if h.BackupError == "" || !h.Expires.IsZero() || len(h.HostsExpire) != 1 || h.HostsExpire["old"].IsZero() {
		t.Errorf("got %+v", h)
	}
	if r.BackedUp(day(0), nil); r.measure(t.Context(), h, p).BackupError != "" {
		t.Error("a backup does not clear the error")
	}
}

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/sys/logfile"
)

func TestProcessLogsAreRotatedWithoutTheAgent(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), serverApp(t, 1, `VERSION=one`, ""))
	a.mustGet("/")
	a.KillAgent()
	logs := []string{filepath.Join(a.DataDir(), "gateway.log"), filepath.Join(a.DataDir(), "containers", "supervisor.log")}
	for _, log := range logs {
		if err := os.Truncate(log, logfile.Limit); err != nil {
			t.Fatal(err)
		}
	}
	a.Eventually(time.Minute, "the logs are rotated", func() error {
		for _, log := range logs {
			for name, full := range map[string]bool{log: false, log + ".1": true} {
				info, err := os.Stat(name)
				if err != nil {
					return err
				}
				if info.Size() >= logfile.Limit != full {
					return fmt.Errorf("%s has %d bytes", name, info.Size())
				}
			}
		}
		return nil
	})
}

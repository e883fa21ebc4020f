package command

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// QuorumAdvice says what to do about a lost quorum.
const QuorumAdvice = "bring the other members back; if their addresses changed, run `holdfast cluster readdress`; if they are permanently lost, `holdfast cluster recover`"

// ErrNoQuorum is the error of a command that finds the cluster without quorum.
var ErrNoQuorum = holdfast.Errorf(holdfast.ErrUnavailable, "no quorum: %s", QuorumAdvice)

// ErrDisksFull is the error of a command that finds the members' disks too full to write the cluster state.
var ErrDisksFull = holdfast.Errorf(holdfast.ErrUnavailable, "%s: %s", api.DisksFullText, api.DisksFullAdvice)

// StaleText describes a node that has no quorum, and the age of its state.
func StaleText(s api.Stale) string {
	if s.AgeSeconds < 0 {
		return "this node has no quorum and no copy of the cluster's state"
	}
	return fmt.Sprintf("this node has no quorum; its state is %s old and may be wrong", time.Duration(s.AgeSeconds)*time.Second)
}

// warnStale prints one warning per run.
func (cli *CLI) warnStale(s api.Stale) {
	cli.staleOnce.Do(func() { cli.Note("%s %s", cli.ErrStyle().Yellow("warning:"), StaleText(s)) })
}

// warnDisksFull is like warnStale, for a state that cannot be written.
func (cli *CLI) warnDisksFull() {
	cli.disksFullOnce.Do(func() {
		cli.Note("%s the members' disks are full; the cluster state cannot be written and may be out of date", cli.ErrStyle().Yellow("warning:"))
	})
}

// WatchQuorum warns if the node loses quorum while a command follows a stream, until stop is
// called. It must poll: quorum loss is reported in a response header, and the stream's headers were
// already sent.
func (cli *CLI) WatchQuorum(ctx context.Context, follow bool) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	client := cli.API()
	var polling sync.WaitGroup
	polling.Go(func() {
		for follow && pause.For(ctx, time.Second) == nil {
			client.Info(ctx) //nolint:errcheck // the stream reports an agent that is gone
		}
	})
	return func() { cancel(); polling.Wait() }
}

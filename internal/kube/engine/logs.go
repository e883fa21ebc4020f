package engine

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"iter"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/mirror"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Logs implements server.Logs. Kubernetes merges the standard streams, and deletes a log with its pod. Of a failed replica, the
// last lines remain.
func (e *Engine) Logs(ctx context.Context, replica string, since time.Time, tail int, follow bool) iter.Seq2[logs.Entry, error] {
	return func(yield func(logs.Entry, error) bool) {
		t, err := e.locate(replica)
		for snap := e.State.Snapshot(); err == nil && follow && t.status.State.Before(holdfast.Starting); t, err = e.locate(replica) {
			if snap, err = e.State.Wait(ctx, snap.Revision); err != nil {
				return
			}
		}
		switch {
		case err != nil:
			yield(logs.Entry{}, err)
		case t.status.Pod.UID == "":
		case t.status.State.Ended() && (t.status.State == holdfast.Failed || render.WorkloadKind(t.spec) != render.Job):
			kept := slices.DeleteFunc(e.keptLog(ctx, t), func(entry logs.Entry) bool { return entry.Time.Before(since) })
			if len(kept) == 0 && render.WorkloadKind(t.spec) == render.Job {
				e.streamLog(ctx, t, since, tail, false, yield)
			}
			for i, entry := range kept {
				if (tail < 0 || i >= len(kept)-tail) && !yield(entry, nil) {
					return
				}
			}
		case !t.status.State.Before(holdfast.Starting):
			e.streamLog(ctx, t, since, tail, follow, yield)
		}
	}
}

// streamLog yields the log of a pod. A pod that is gone or whose node is down has none.
func (e *Engine) streamLog(ctx context.Context, t target, since time.Time, tail int, follow bool, yield func(logs.Entry, error) bool) {
	query := url.Values{"timestamps": {"true"}, "follow": {strconv.FormatBool(follow)}}
	if !since.IsZero() {
		query.Set("sinceTime", since.UTC().Format(time.RFC3339))
	}
	if tail >= 0 {
		query.Set("tailLines", strconv.Itoa(tail))
	}
	log, err := e.Client.Log(ctx, t.Container, query)
	if errors.Is(err, holdfast.ErrForbidden) {
		yield(logs.Entry{}, err)
	}
	if err != nil {
		return
	}
	defer log.Close()
	for entry := range parseLog(log) {
		if !entry.Time.Before(since) && !yield(entry, nil) {
			return
		}
	}
}

// parseLog yields the lines of a log with timestamps, until the first read error. A long line becomes several entries.
func parseLog(log io.Reader) iter.Seq[logs.Entry] {
	return func(yield func(logs.Entry) bool) {
		lines, entry := bufio.NewReaderSize(log, 16<<10), logs.Entry{Stream: "stdout"}
		for {
			line, partial, err := lines.ReadLine()
			if err != nil {
				return
			}
			if !entry.Partial {
				stamp, text, _ := bytes.Cut(line, []byte(" "))
				if entry.Time, err = time.Parse(time.RFC3339Nano, string(stamp)); err != nil {
					continue // a message of the kubelet
				}
				line = text
			}
			if entry.Text, entry.Partial = string(line), partial; !yield(entry) {
				return
			}
		}
	}
}

// keptLog returns what the member that led when a replica failed has kept of its log.
func (e *Engine) keptLog(ctx context.Context, t target) []logs.Entry {
	text, err := os.ReadFile(filepath.Join(e.LogDir, t.ID))
	if err == nil || e.PeerLogs == nil || t.status.State != holdfast.Failed {
		return slices.Collect(parseLog(bytes.NewReader(text)))
	}
	return e.PeerLogs(ctx, t.Replica)
}

// saveLogs keeps the last lines of the replicas that have failed by themselves, whose pods are about to be reused or deleted.
func (a *app) saveLogs(ctx context.Context, updates []mirror.Update, pods map[string]*mirror.Pod) {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // the replacements are waiting
	defer cancel()
	var saving sync.WaitGroup
	defer saving.Wait()
	for _, u := range updates {
		pod, ok := pods[u.Status.Pod.Name]
		if !ok || u.Status.State != holdfast.Failed || u.Status.Pod.Evicted || u.Replica.Workload.Kind == render.Job && pod.FailedInit == "" {
			continue
		}
		saving.Go(func() {
			if err := a.saveLog(ctx, u, pod); err != nil {
				a.Log.Debug("keep the log of a failed replica", "replica", u.Status.ID, "err", err)
			}
		})
	}
}

func (a *app) saveLog(ctx context.Context, u mirror.Update, pod *mirror.Pod) error {
	log, err := a.Client.Log(ctx, client.Container{Namespace: a.namespace, Pod: pod.Name, Name: cmp.Or(pod.FailedInit, render.ContainerName(u.Replica.Replica.Service))}, url.Values{
		"timestamps": {"true"}, "tailLines": {"200"}, "limitBytes": {"65536"}, "previous": {strconv.FormatBool(pod.Restarts != u.Status.Pod.Restarts)},
	})
	if err != nil {
		return err
	}
	defer log.Close()
	text, err := io.ReadAll(log)
	if err = errors.Join(err, os.MkdirAll(a.LogDir, 0o700)); err != nil {
		return err
	}
	kept, _ := os.ReadDir(a.LogDir) // what is missed is removed the next time
	for _, f := range kept {
		if _, ok := a.State.Snapshot().Replicas.Get(f.Name()); !ok {
			_ = os.Remove(filepath.Join(a.LogDir, f.Name()))
		}
	}
	return os.WriteFile(filepath.Join(a.LogDir, u.Status.ID), text, 0o600)
}

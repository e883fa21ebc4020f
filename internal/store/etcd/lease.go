package etcd

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast/holdfast/internal/store"
)

// Grant implements store.KV. etcd rounds ttl up to whole seconds, with a minimum of about two.
func (k *kv) Grant(ctx context.Context, ttl time.Duration) (store.Lease, error) {
	if err := k.usable(); err != nil {
		return nil, err
	}
	writing, done, err := k.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	asked := time.Now()
	resp, err := k.client.Grant(writing, seconds(ttl.Seconds()))
	if err != nil {
		return nil, k.writeError(ctx, writing, err)
	}
	l := &lease{kv: k, id: resp.ID, lost: make(chan struct{}), revoked: make(chan struct{})}
	until := asked.Add(time.Duration(resp.TTL) * time.Second)
	k.spawn(func() { l.keepAlive(ctx, until) })
	return l, nil
}

type lease struct {
	kv      *kv
	id      clientv3.LeaseID
	lost    chan struct{}
	once    sync.Once
	revoked chan struct{}
}

func (l *lease) ID() int64             { return int64(l.id) }
func (l *lease) Lost() <-chan struct{} { return l.lost }

// Revoke implements store.Lease.
func (l *lease) Revoke(ctx context.Context) error {
	l.once.Do(func() { close(l.revoked) })
	_, err := l.kv.client.Revoke(ctx, l.id)
	if err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return kindOf(ctx, err)
	}
	return nil
}

// keepAlive renews the lease three times per TTL. It measures the TTL from before each request is
// sent, so lost is closed before etcd can delete the keys.
func (l *lease) keepAlive(ctx context.Context, until time.Time) {
	defer close(l.lost)
	life := time.Until(until)
	renew := time.NewTimer(life / 3)
	defer renew.Stop()
	end := time.NewTimer(life)
	defer end.Stop()
	ended := ctx.Done()
	for {
		select {
		case <-renew.C:
			sent := time.Now()
			ttl, err := l.renew(ctx, until)
			switch {
			case errors.Is(err, rpctypes.ErrLeaseNotFound):
				return
			case err == nil:
				until = sent.Add(ttl)
				end.Reset(time.Until(until))
			}
			renew.Reset(life / 3)
		case <-ended:
			ended = nil
			renew.Stop()
		case <-end.C:
			return
		case <-l.revoked:
			return
		case <-l.kv.closing.Done():
			return
		}
	}
}

func (l *lease) renew(ctx context.Context, until time.Time) (time.Duration, error) {
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	resp, err := l.kv.client.KeepAliveOnce(ctx, l.id)
	if err != nil {
		return 0, err
	}
	return time.Duration(resp.TTL) * time.Second, nil
}

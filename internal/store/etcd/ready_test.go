package etcd

import (
	"context"
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// failingReads returns each of errs once, and then revision 7.
type failingReads struct {
	clientv3.KV
	errs []error
}

func (f *failingReads) Get(context.Context, string, ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	if len(f.errs) == 0 {
		return &clientv3.GetResponse{Header: &etcdserverpb.ResponseHeader{Revision: 7}}, nil
	}
	err := f.errs[0]
	f.errs = f.errs[1:]
	return nil, err
}

func TestAnElectionDoesNotFailTheStart(t *testing.T) {
	// These are the errors as the server sends them and the client converts them.
	election := []error{rpctypes.Error(rpctypes.ErrGRPCLeaderChanged), rpctypes.Error(rpctypes.ErrGRPCNoLeader), rpctypes.Error(rpctypes.ErrGRPCTimeout)}
	if revision, err := readRevision(t.Context(), &failingReads{errs: election}); revision != 7 || err != nil {
		t.Errorf("after an election: revision %d, %v", revision, err)
	}
	if _, err := readRevision(t.Context(), &failingReads{errs: []error{rpctypes.ErrStopped}}); !errors.Is(err, rpctypes.ErrStopped) {
		t.Errorf("on a stopped server: %v", err)
	}
}

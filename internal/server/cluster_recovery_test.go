package server_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// echoRecovery echoes its arguments. Its backups fail after the first bytes.
type echoRecovery struct{}

func (echoRecovery) Backup(_ context.Context, recipients []string, w io.Writer) error {
	fmt.Fprint(w, recipients[0])
	return errors.New("the disk failed")
}

func (echoRecovery) Restore(_ context.Context, backup io.Reader) (api.RecoveryReport, error) {
	text, err := io.ReadAll(backup)
	return api.RecoveryReport{Notes: []string{string(text)}}, err
}

func (echoRecovery) Recover(_ context.Context, dryRun bool) (api.RecoveryReport, error) {
	return api.RecoveryReport{Notes: []string{fmt.Sprint(dryRun)}}, nil
}

func (echoRecovery) Readdress(_ context.Context, addresses []string) (api.RecoveryReport, error) {
	return api.RecoveryReport{Notes: addresses}, nil
}

func callRecovery(t *testing.T, c *api.Client) {
	t.Helper()
	var got strings.Builder
	if err := c.BackupCluster(t.Context(), []string{"age1"}, &got); err == nil || !strings.Contains(err.Error(), "the disk failed") {
		t.Errorf("a backup that fails halfway returns %v", err)
	}
	note := func(r api.RecoveryReport, err error) { check(t, err); fmt.Fprint(&got, r.Notes) }
	note(c.RestoreCluster(t.Context(), strings.NewReader("zip")))
	note(c.RecoverCluster(t.Context(), true))
	note(c.ReaddressCluster(t.Context(), []string{"127.0.0.1"}))
	if got.String() != "age1[zip][true][127.0.0.1]" {
		t.Errorf("the agent was given %s", &got)
	}
}

func TestRecoveryNeedsTheSocketAndBackupAnAdmin(t *testing.T) {
	a, ctx := servertest.Start(t), t.Context()
	a.Cluster.Listen(t)
	_, admin := a.Cluster.User(t, a.Client, api.UserRequest{Name: "ada", Role: holdfast.RoleAdmin})
	_, deployer := a.Cluster.User(t, a.Client, api.UserRequest{Name: "bob", Role: holdfast.RoleDeployer})
	refusals := map[string]error{"backup": deployer.BackupCluster(ctx, []string{"age1"}, io.Discard)}
	_, refusals["recover"] = admin.RecoverCluster(ctx, false)
	_, refusals["restore"] = admin.RestoreCluster(ctx, strings.NewReader("zip"))
	_, refusals["readdress"] = admin.ReaddressCluster(ctx, []string{"127.0.0.1"})
	for what, err := range refusals {
		if !errors.Is(err, holdfast.ErrForbidden) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

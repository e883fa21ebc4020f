package server_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func errOf[T any](_ T, err error) error { return err }

func callSecrets(t *testing.T, c *api.Client) {
	t.Helper()
	ctx, r := t.Context(), api.SecretRequest{Data: []byte("s3cret")}
	check(t, errOf(c.CreateSecret(ctx, "pw", false, r)))
	wantError(t, errOf(c.CreateSecret(ctx, "pw", false, r)), holdfast.ErrConflict, "already exists")
	wantError(t, errOf(c.CreateSecret(ctx, "a b", false, r)), holdfast.ErrInvalid, "not a valid name")
	wantError(t, errOf(c.UpdateSecret(ctx, "pw", true, r)), holdfast.ErrNotFound, "no config pw")
	wantError(t, errOf(c.UpdateSecret(ctx, "pw", false, api.SecretRequest{Data: make([]byte, 1<<20)})), holdfast.ErrInvalid, "500 KiB")
	shown := fmt.Sprint(c.UpdateSecret(ctx, "pw", false, r)) + fmt.Sprint(c.Secrets(ctx))
	check(t, errOf(c.RemoveSecret(ctx, "pw", false)))
	for e, err := range c.Audit(ctx, api.AuditRequest{Tail: -1}) {
		shown += fmt.Sprint(e, err)
	}
	if strings.Contains(shown, "s3cret") || !strings.Contains(shown, "remove secret pw") {
		t.Errorf("the responses and the audit log are %s", shown)
	}
}

func TestSecretsByRole(t *testing.T) {
	w, ctx := newAccessFixture(t), t.Context()
	admin, scoped := w.clients["admin"], w.clients["scoped"]
	grant := func(apps ...string) api.SecretRequest { return api.SecretRequest{Data: []byte("x"), Apps: apps} }
	mounting := func(app, name string) holdfast.Deployment {
		return site(app, func(_ *holdfast.Deployment, s *holdfast.Spec) {
			s.Files = []holdfast.FileMount{{Name: "pw", External: name, Secret: true, Target: "/pw"}}
			s.Security.Privileged = app == "blog"
		})
	}
	for name, r := range map[string]api.SecretRequest{"any": grant(), "blogs": grant("blog"), "both": grant("blog", "shop")} {
		check(t, errOf(admin.CreateSecret(ctx, name, false, r)))
		wantError(t, errOf(scoped.UpdateSecret(ctx, name, false, grant("shop"))), holdfast.ErrForbidden, "may not manage")
		wantError(t, errOf(scoped.RemoveSecret(ctx, name, false)), holdfast.ErrForbidden, "may not manage")
	}
	wantError(t, errOf(w.clients["viewer"].CreateSecret(ctx, "shop_own", false, grant())), holdfast.ErrForbidden, "role deployer")
	wantError(t, errOf(scoped.CreateSecret(ctx, "shop_own", false, grant("blog"))), holdfast.ErrForbidden, "may not manage")
	wantError(t, w.deployAs(t, "scoped", mounting("shop", "shop_own")), holdfast.ErrNotFound, "holdfast secret create shop_own")
	for _, name := range []string{"unused", "blog_password", "shopping"} {
		wantError(t, errOf(scoped.CreateSecret(ctx, name, false, grant())), holdfast.ErrForbidden, "begin with shop_")
	}
	check(t, errOf(scoped.CreateSecret(ctx, "shop_own", false, grant())))
	wantError(t, w.deployAs(t, "scoped", mounting("shop", "any")), holdfast.ErrForbidden, "not granted")
	wantError(t, w.deployAs(t, "scoped", mounting("shop", "blogs")), holdfast.ErrForbidden, "not granted")
	wantError(t, w.deployAs(t, "admin", mounting("blog", "shop_own")), holdfast.ErrForbidden, "not granted")
	check(t, w.deployAs(t, "deployer", mounting("shop", "any")))
	check(t, w.deployAs(t, "scoped", mounting("shop", "both")))
	check(t, w.deployAs(t, "admin", mounting("blog", "both")))

	if seen, err := scoped.Secrets(ctx); len(seen) != 2 || strings.Contains(fmt.Sprint(seen), "blog") {
		t.Errorf("the deployer of shop sees %v (%v)", seen, err)
	}
	wantError(t, errOf(w.clients["deployer"].UpdateSecret(ctx, "both", false, grant())), holdfast.ErrForbidden, "privileged")
	wantError(t, errOf(admin.UpdateSecret(ctx, "both", false, grant("shop"))), holdfast.ErrConflict, "in use by blog/web")
	wantError(t, errOf(admin.RemoveSecret(ctx, "both", false)), holdfast.ErrConflict, "blog/web, shop/web")
}

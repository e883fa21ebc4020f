package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// scopeKind says which part of a request identifies the app that it concerns.
type scopeKind int

const (
	scopeNone     scopeKind = iota // no app; the role alone decides
	scopeFiltered                  // many apps; the response is filtered to those that the caller may see
	scopeApp                       // the app in the path
	scopeReplica                   // the app of the replica in the path
	scopeVolume                    // the app of the volume in the path
	scopeImage                     // the app that the image in the query or body is named after; checked by the handler
	scopeSecret                    // the apps of the secret in the path; checked by the handler
	scopeCluster                   // all apps; refused for scoped users
)

// auditMode says when an operation is written to the audit log.
type auditMode int

const (
	auditNever    auditMode = iota
	auditOnFinish           // when it finishes, with its outcome
	auditOnStart            // when it starts, because it lasts as long as the client wants
)

// rule is the access and audit policy of one operation.
type rule struct {
	role          holdfast.Role
	scope         scopeKind
	audit         auditMode
	entersReplica bool // enters a replica; admin only if the replica has access to its host
}

const (
	viewer    = holdfast.RoleViewer
	scraper   = holdfast.RoleMetrics
	allocator = holdfast.RoleAllocator
	deployer  = holdfast.RoleDeployer
	admin     = holdfast.RoleAdmin

	anyUser holdfast.Role = "any" // admits every user role
)

// access maps operation IDs to rules. An operation without a rule is always refused.
var access = map[string]rule{
	"openapi":           {role: viewer},
	"info":              {role: viewer, scope: scopeFiltered},
	"list-nodes":        {role: viewer},
	"get-node":          {role: viewer},
	"get-cluster":       {role: viewer},
	"match-route":       {role: viewer, scope: scopeCluster},
	"events":            {role: viewer, scope: scopeFiltered},
	"stats":             {role: viewer, scope: scopeFiltered},
	"route-stats":       {role: viewer, scope: scopeFiltered},
	"advice":            {role: viewer, scope: scopeFiltered},
	"scaling":           {role: viewer, scope: scopeFiltered},
	"list-routes":       {role: viewer, scope: scopeFiltered},
	"list-audit":        {role: viewer, scope: scopeFiltered},
	"get-rotation":      {role: viewer},
	"rotate-ca":         {role: admin, audit: auditOnFinish},
	"make-token":        {role: admin, audit: auditOnFinish},
	"label-node":        {role: admin, audit: auditOnFinish},
	"list-moves":        {role: admin},
	"move-volume":       {role: admin, audit: auditOnFinish}, // it may stop the services of several apps
	"cancel-move":       {role: admin, audit: auditOnFinish},
	"move-node-volumes": {role: admin, audit: auditOnFinish},
	"drain-node":        {role: admin, audit: auditOnFinish},
	"undrain-node":      {role: admin, audit: auditOnFinish},
	"promote-node":      {role: admin, audit: auditOnFinish},
	"demote-node":       {role: admin, audit: auditOnFinish},
	"remove-node":       {role: admin, audit: auditOnFinish},
	"kill-node":         {role: admin, audit: auditOnFinish},
	"get-build":         {role: viewer},
	"upgrade-node":      {role: admin, audit: auditOnFinish},

	"backup-cluster":    {role: admin, scope: scopeCluster, audit: auditOnFinish},
	"restore-cluster":   {role: admin, scope: scopeCluster, audit: auditOnFinish},
	"recover-cluster":   {role: admin, scope: scopeCluster, audit: auditOnFinish},
	"readdress-cluster": {role: admin, scope: scopeCluster, audit: auditOnFinish},

	"watch-overview": {role: viewer, scope: scopeFiltered},
	"node-impact":    {role: viewer, scope: scopeFiltered},
	"list-samples":   {role: viewer, scope: scopeApp},
	"list-diffs":     {role: viewer, scope: scopeApp},

	"metrics":         {role: scraper, scope: scopeCluster},
	"metrics-targets": {role: scraper, scope: scopeCluster},
	"list-alerts":     {role: viewer, scope: scopeFiltered},
	"list-webhooks":   {role: admin},
	"add-webhook":     {role: admin, audit: auditOnFinish},
	"remove-webhook":  {role: admin, audit: auditOnFinish},
	"test-webhook":    {role: admin, audit: auditOnFinish},

	"list-secrets":  {role: viewer, scope: scopeFiltered},
	"create-secret": {role: deployer, scope: scopeSecret, audit: auditOnFinish},
	"update-secret": {role: deployer, scope: scopeSecret, audit: auditOnFinish},
	"remove-secret": {role: deployer, scope: scopeSecret, audit: auditOnFinish},

	"get-ingress":        {role: viewer},
	"update-ingress":     {role: admin, scope: scopeCluster, audit: auditOnFinish},
	"put-floating-ip":    {role: admin, scope: scopeCluster, audit: auditOnFinish},
	"remove-floating-ip": {role: admin, scope: scopeCluster, audit: auditOnFinish},

	"list-users":        {role: admin},
	"add-user":          {role: admin, audit: auditOnFinish},
	"set-user":          {role: admin, audit: auditOnFinish},
	"remove-user":       {role: admin, audit: auditOnFinish},
	"get-caller":        {role: anyUser},
	"renew-certificate": {role: anyUser, audit: auditOnFinish},

	"list-apps":           {role: viewer, scope: scopeFiltered},
	"get-app":             {role: viewer, scope: scopeApp},
	"watch-app":           {role: viewer, scope: scopeApp},
	"watch-rollout":       {role: viewer, scope: scopeApp},
	"follow-rollout":      {role: viewer, scope: scopeApp},
	"logs":                {role: viewer, scope: scopeApp},
	"single-points":       {role: viewer, scope: scopeApp},
	"safety":              {role: viewer, scope: scopeApp},
	"list-services":       {role: viewer, scope: scopeApp},
	"get-service":         {role: viewer, scope: scopeApp},
	"list-releases":       {role: viewer, scope: scopeApp},
	"deploy-app":          {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"remove-app":          {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"scale-service":       {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"rollback-service":    {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"switchover-database": {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"promote-database":    {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"rebuild-database":    {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"disconnect-service":  {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"pause-service":       {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"resume-service":      {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"promote-service":     {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"restart-service":     {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"remove-service":      {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"stop-service":        {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"start-service":       {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"run-service":         {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"placement":           {role: viewer, scope: scopeApp},

	"allocate":           {role: allocator, scope: scopeApp}, // recorded as an event; audit entries would displace all others
	"release-allocation": {role: deployer, scope: scopeApp, audit: auditOnFinish},

	"list-sessions":         {role: viewer, scope: scopeFiltered},
	"list-service-sessions": {role: deployer, scope: scopeApp}, // a session's name is its client's credential
	"get-session":           {role: deployer, scope: scopeApp},
	"move-session":          {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"drain-sessions":        {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"export-sessions":       {role: deployer, scope: scopeApp, audit: auditOnFinish},
	"import-sessions":       {role: deployer, scope: scopeApp, audit: auditOnFinish},

	"list-replicas":  {role: viewer, scope: scopeFiltered},
	"get-replica":    {role: viewer, scope: scopeReplica},
	"disk-usage":     {role: deployer, scope: scopeReplica}, // it walks a file tree
	"signal-replica": {role: deployer, scope: scopeReplica, audit: auditOnFinish},
	"copy-from":      {role: deployer, scope: scopeReplica, audit: auditOnFinish, entersReplica: true},
	"copy-to":        {role: deployer, scope: scopeReplica, audit: auditOnFinish, entersReplica: true},
	"exec":           {role: deployer, scope: scopeReplica, audit: auditOnStart, entersReplica: true},
	"exec-detached":  {role: deployer, scope: scopeReplica, audit: auditOnFinish, entersReplica: true},
	"attach":         {role: deployer, scope: scopeReplica, audit: auditOnStart, entersReplica: true},
	"forward-port":   {role: deployer, scope: scopeReplica, audit: auditOnStart, entersReplica: true},

	"list-images":  {role: viewer, scope: scopeFiltered},
	"get-image":    {role: viewer, scope: scopeImage},
	"pull-image":   {role: deployer, scope: scopeImage}, // only fills the image store; deploying the image is audited
	"push-image":   {role: deployer, scope: scopeImage, audit: auditOnFinish},
	"import-image": {role: deployer, scope: scopeImage, audit: auditOnFinish},
	"tag-image":    {role: deployer, scope: scopeImage, audit: auditOnFinish},
	"remove-image": {role: admin, audit: auditOnFinish},
	"prune-images": {role: admin, audit: auditOnFinish},

	"survey-paths":    {role: admin},
	"list-volumes":    {role: viewer, scope: scopeFiltered},
	"get-volume":      {role: viewer, scope: scopeVolume},
	"create-volume":   {role: deployer, scope: scopeVolume, audit: auditOnFinish},
	"list-snapshots":  {role: viewer, scope: scopeFiltered},
	"take-snapshot":   {role: deployer, scope: scopeVolume, audit: auditOnFinish},
	"remove-snapshot": {role: deployer, scope: scopeVolume, audit: auditOnFinish},
	"restore-volume":  {role: deployer, scope: scopeVolume, audit: auditOnFinish},
	"recover-volume":  {role: deployer, scope: scopeVolume, audit: auditOnFinish},
	"export-volume":   {role: deployer, scope: scopeVolume, audit: auditOnFinish},
	"import-volume":   {role: deployer, scope: scopeVolume, audit: auditOnFinish},
	"remove-volume":   {role: deployer, scope: scopeVolume, audit: auditOnFinish},
}

// guard is the middleware that authenticates, authorizes and audits each request.
func (s *Server) guard(ctx huma.Context, next func(huma.Context)) {
	op := ctx.Operation().OperationID
	snap := s.cfg.State.Snapshot()
	c, err := callerOf(ctx.Context(), snap, ctx.RemoteAddr())
	rule, known := access[op]
	d := s.newAuditRecord(ctx, c, rule)
	switch {
	case err != nil:
	case !known:
		err = holdfast.Errorf(holdfast.ErrForbidden, "%s may not do %s: no role allows it", c, op)
	default:
		err = cmp.Or(allow(snap, c, op, rule, ctx.Param), s.allowStale(c, op, rule))
	}
	if err != nil {
		s.cfg.Log.Warn("refused a request", "who", c.who, "from", c.from, "operation", op, "err", err)
		d.setError(err)
		s.writeAudit(d)
		_, w := humago.Unwrap(ctx)
		writeProblem(w, err)
		return
	}
	inner := context.WithValue(context.WithValue(ctx.Context(), callerKey{}, c), auditKey{}, d)
	defer func() {
		if ctx.Status() >= 400 && d.err == nil {
			d.setError((&api.ErrorResponse{Status: ctx.Status()}).Err())
		}
		s.writeAudit(d)
	}()
	next(huma.WithContext(ctx, inner))
}

// allow authorizes an operation with the given path parameters. An ErrForbidden names the required role. An ErrNotFound
// reveals nothing outside the caller's scope.
func allow(snap *store.Snapshot, c caller, op string, r rule, param func(string) string) error {
	if !c.role.Covers(r.role) && (r.role != anyUser || !c.role.ForUsers()) {
		return holdfast.Errorf(holdfast.ErrForbidden, "%s may not do %s: it needs the role %s", c, op, r.role)
	}
	if err := inScope(snap, c, op, r, param); err != nil || !r.entersReplica || c.role == admin {
		return err
	}
	rep, ok := snap.Replicas.Get(param("replica"))
	if !ok {
		return nil // the handler returns ErrNotFound
	}
	what := "an unknown release"
	if rel, ok := snap.ReleaseOfReplica(rep); ok {
		what = privilegedReason(snap, rep.App, &rel.Spec)
	}
	if what != "" {
		return holdfast.Errorf(holdfast.ErrForbidden, "%s may not do %s to replica %s: its service has %s, so it needs the role admin", c, op, rep.ID, what)
	}
	return nil
}

// inScope refuses an operation on anything outside the caller's apps.
func inScope(snap *store.Snapshot, c caller, op string, r rule, param func(string) string) error {
	if !c.scoped() {
		return nil
	}
	var name string
	sees := true
	switch r.scope {
	case scopeApp:
		name = "app " + param("app")
		sees = c.sees(param("app"))
		if _, there := snap.Apps.Get(param("app")); sees && !there && op != "deploy-app" {
			return holdfast.Errorf(holdfast.ErrNotFound, "no app %q", param("app"))
		}
	case scopeReplica:
		name = "replica " + param("replica")
		rep, there := snap.Replicas.Get(param("replica"))
		sees = there && c.sees(rep.App)
	case scopeVolume:
		name = "volume " + param("volume")
		sees = c.seesVolume(snap, param("volume"))
	case scopeCluster:
		name, sees = "all apps", false
	}
	if !sees {
		return holdfast.Errorf(holdfast.ErrForbidden, "%s may not do %s to %s: it belongs to another app or does not exist", c, op, name)
	}
	return nil
}

// seesVolume reports whether a volume is in the caller's scope: an app of the caller's declares it as its own or is its
// recorded owner, or the volume is named after such an app and no other app uses it.
func (c caller) seesVolume(snap *store.Snapshot, volume string) bool {
	if !c.scoped() {
		return true
	}
	_, recorded := snap.Owners.Get(volume)
	others := false
	for name, app := range snap.Apps.All("") {
		for _, v := range app.Volumes {
			if v.Name == volume && c.sees(name) && !v.External {
				return true
			}
			others = others || v.Name == volume && !c.sees(name)
		}
	}
	return (recorded || !others) && c.sees(plan.OwnerOf(snap, volume))
}

// seesImage reports whether an image is named after an app that the caller sees, or after none. Scoped users do not see
// images without a name: those may be former builds of any app.
func (c caller) seesImage(ref string) bool {
	rest, built := strings.CutPrefix(ref, image.LocalHost+"/")
	app, _, _ := strings.Cut(rest, "/")
	return !built && ref != "" || c.sees(app)
}

// namesImage returns ErrForbidden unless the caller may give an image this name. Other apps may run whatever image has
// the name.
func (c caller) namesImage(ref string) error {
	if !c.scoped() || strings.HasPrefix(ref, image.LocalHost+"/") && c.seesImage(ref) {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrForbidden, "%s may not name an image %q, which other apps may run: it must begin with %s/%s/ (omit image: when build: is set)", c, ref, image.LocalHost, c.apps[0])
}

// mayUseImage refuses other apps' images, and for scoped users the node's own registry: it has the images of all apps, and lets
// the agent read and replace them.
func (c caller) mayUseImage(snap *store.Snapshot, ref string) error {
	if parsed, err := image.ParseRef(ref); err == nil && c.scoped() && parsed.PlainHTTP() {
		for _, n := range snap.Nodes.All("") {
			if port := plan.PortOf(n.Registry); port != 0 && port == plan.PortOf(parsed.Host()) {
				return holdfast.Errorf(holdfast.ErrForbidden, "%s may not use image %s: the node's registry holds the images of all apps", c, ref)
			}
		}
	}
	if c.seesImage(ref) {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrForbidden, "%s may not use image %s: it belongs to another app", c, ref)
}

// mayUseImages is mayUseImage with the rule for digests. A node finds a pinned image by its digest alone, whatever name stands before
// it, and fetches it from other nodes. So a scoped user may use a digest that the cluster knows only if an image that the user
// sees, or a release of the user's apps, has it.
func (s *Server) mayUseImages(ctx context.Context, refs ...string) error {
	c, snap := callerIn(ctx), s.cfg.State.Snapshot()
	var visible map[string]bool
	for _, ref := range refs {
		err := c.mayUseImage(snap, ref)
		_, digest, pinned := strings.Cut(ref, "@")
		if err == nil && pinned && c.scoped() && visible == nil {
			visible, err = s.visibleDigests(ctx, snap, c)
		}
		if err != nil {
			return err
		}
		if sees, known := visible[digest]; pinned && known && !sees {
			return holdfast.Errorf(holdfast.ErrForbidden, "%s may not use image %s: that digest belongs to another app's image or to an unnamed image; an admin can deploy it", c, ref)
		}
	}
	return nil
}

// visibleDigests reports, for each digest in the node's images and in releases, whether c may use it.
func (s *Server) visibleDigests(ctx context.Context, snap *store.Snapshot, c caller) (map[string]bool, error) {
	images, err := s.cfg.Images.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}
	visible := map[string]bool{}
	for _, img := range images {
		visible[img.Digest] = visible[img.Digest] || c.seesImage(img.Name)
	}
	for _, rel := range snap.Releases.All("") {
		for _, ref := range rel.Spec.ImageRefs() {
			if name, digest, pinned := strings.Cut(*ref, "@"); pinned {
				visible[digest] = visible[digest] || c.sees(rel.App) || c.seesImage(name)
			}
		}
	}
	return visible, nil
}

func specOfReplica(snap *store.Snapshot, id string) *holdfast.Spec {
	r, ok := snap.Replicas.Get(id)
	if !ok {
		return nil
	}
	rel, ok := snap.ReleaseOfReplica(r)
	if !ok {
		return nil
	}
	return &rel.Spec
}

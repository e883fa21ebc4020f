package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
)

// reach is what part of a request names the app that it is about.
type reach int

const (
	ofNothing reach = iota // no app's: for all who have the role
	ofSeen                 // of many apps: the answer has those that the caller may see
	ofApp                  // of the app in the path
	ofReplica              // of the app of the replica in the path
	ofVolume               // of the app of the volume in the path
	ofImage                // of the app that the image in the query or body is named after; its handler checks
	ofAll                  // of all apps: for nobody whose apps are named
)

// record says when an operation is written into the audit log.
type record int

const (
	never  record = iota
	once          // when it has ended, with its outcome
	atOnce        // when it begins: it goes on for as long as the caller likes
)

// rule is what one operation needs.
type rule struct {
	role   holdfast.Role
	reach  reach
	record record
	inside bool // leads into a replica: where that reaches its node's machine, only for admins
}

const (
	viewer   = holdfast.RoleViewer
	deployer = holdfast.RoleDeployer
	admin    = holdfast.RoleAdmin
)

// access is what each operation needs, by its name. One that is not here is for nobody.
var access = map[string]rule{
	"openapi":      {role: viewer},
	"info":         {role: viewer, reach: ofSeen},
	"list-nodes":   {role: viewer},
	"get-node":     {role: viewer},
	"get-cluster":  {role: viewer},
	"metrics":      {role: viewer, reach: ofAll},
	"match-route":  {role: viewer, reach: ofAll},
	"events":       {role: viewer, reach: ofSeen},
	"stats":        {role: viewer, reach: ofSeen},
	"route-stats":  {role: viewer, reach: ofSeen},
	"advice":       {role: viewer, reach: ofSeen},
	"scaling":      {role: viewer, reach: ofSeen},
	"list-routes":  {role: viewer, reach: ofSeen},
	"list-audit":   {role: viewer, reach: ofSeen},
	"get-rotation": {role: viewer},
	"rotate-ca":    {role: admin, record: once},
	"make-token":   {role: admin, record: once},
	"label-node":   {role: admin, record: once},
	"drain-node":   {role: admin, record: once},
	"undrain-node": {role: admin, record: once},
	"promote-node": {role: admin, record: once},
	"demote-node":  {role: admin, record: once},
	"remove-node":  {role: admin, record: once},
	"kill-node":    {role: admin, record: once},
	"get-build":    {role: viewer},
	"upgrade-node": {role: admin, record: once},

	"backup-cluster":    {role: admin, reach: ofAll, record: once},
	"restore-cluster":   {role: admin, reach: ofAll, record: once},
	"recover-cluster":   {role: admin, reach: ofAll, record: once},
	"readdress-cluster": {role: admin, reach: ofAll, record: once},

	"list-users":        {role: admin},
	"add-user":          {role: admin, record: once},
	"set-user":          {role: admin, record: once},
	"remove-user":       {role: admin, record: once},
	"get-caller":        {role: viewer},
	"renew-certificate": {role: viewer, record: once},

	"list-apps":        {role: viewer, reach: ofSeen},
	"get-app":          {role: viewer, reach: ofApp},
	"watch-app":        {role: viewer, reach: ofApp},
	"watch-rollout":    {role: viewer, reach: ofApp},
	"logs":             {role: viewer, reach: ofApp},
	"safety":           {role: viewer, reach: ofApp},
	"list-services":    {role: viewer, reach: ofApp},
	"get-service":      {role: viewer, reach: ofApp},
	"list-releases":    {role: viewer, reach: ofApp},
	"deploy-app":       {role: deployer, reach: ofApp, record: once},
	"remove-app":       {role: deployer, reach: ofApp, record: once},
	"scale-service":    {role: deployer, reach: ofApp, record: once},
	"rollback-service": {role: deployer, reach: ofApp, record: once},
	"pause-service":    {role: deployer, reach: ofApp, record: once},
	"resume-service":   {role: deployer, reach: ofApp, record: once},
	"promote-service":  {role: deployer, reach: ofApp, record: once},
	"restart-service":  {role: deployer, reach: ofApp, record: once},
	"remove-service":   {role: deployer, reach: ofApp, record: once},
	"stop-service":     {role: deployer, reach: ofApp, record: once},
	"start-service":    {role: deployer, reach: ofApp, record: once},
	"run-service":      {role: deployer, reach: ofApp, record: once},
	"whereabouts":      {role: viewer, reach: ofApp},

	"list-sessions":         {role: viewer, reach: ofSeen},
	"list-service-sessions": {role: deployer, reach: ofApp}, // a session's name is what its client is known by
	"get-session":           {role: deployer, reach: ofApp},
	"move-session":          {role: deployer, reach: ofApp, record: once},
	"drain-sessions":        {role: deployer, reach: ofApp, record: once},
	"export-sessions":       {role: deployer, reach: ofApp, record: once},
	"import-sessions":       {role: deployer, reach: ofApp, record: once},

	"list-replicas":  {role: viewer, reach: ofSeen},
	"get-replica":    {role: viewer, reach: ofReplica},
	"signal-replica": {role: deployer, reach: ofReplica, record: once},
	"copy-from":      {role: deployer, reach: ofReplica, record: once, inside: true},
	"copy-to":        {role: deployer, reach: ofReplica, record: once, inside: true},
	"exec":           {role: deployer, reach: ofReplica, record: atOnce, inside: true},
	"exec-detached":  {role: deployer, reach: ofReplica, record: once, inside: true},
	"attach":         {role: deployer, reach: ofReplica, record: atOnce, inside: true},
	"forward-port":   {role: deployer, reach: ofReplica, record: atOnce, inside: true},

	"list-images":  {role: viewer, reach: ofSeen},
	"get-image":    {role: viewer, reach: ofImage},
	"pull-image":   {role: deployer, reach: ofImage}, // fills a store: what runs of it is recorded when it is deployed
	"push-image":   {role: deployer, reach: ofImage, record: once},
	"import-image": {role: deployer, reach: ofImage, record: once},
	"tag-image":    {role: deployer, reach: ofImage, record: once},
	"remove-image": {role: admin, record: once},
	"prune-images": {role: admin, record: once},

	"survey-paths":    {role: admin},
	"list-volumes":    {role: viewer, reach: ofSeen},
	"get-volume":      {role: viewer, reach: ofVolume},
	"create-volume":   {role: deployer, reach: ofVolume, record: once},
	"list-snapshots":  {role: viewer, reach: ofSeen},
	"take-snapshot":   {role: deployer, reach: ofVolume, record: once},
	"remove-snapshot": {role: deployer, reach: ofVolume, record: once},
	"restore-volume":  {role: deployer, reach: ofVolume, record: once},
	"recover-volume":  {role: deployer, reach: ofVolume, record: once},
	"export-volume":   {role: deployer, reach: ofVolume, record: once},
	"import-volume":   {role: deployer, reach: ofVolume, record: once},
	"remove-volume":   {role: deployer, reach: ofVolume, record: once},
}

// guard stands before each operation: it finds out who asks, refuses what he may not do, and records what is to be.
func (s *Server) guard(ctx huma.Context, next func(huma.Context)) {
	op := ctx.Operation().OperationID
	snap := s.cfg.State.Snapshot()
	c, err := callerOf(ctx.Context(), snap, ctx.RemoteAddr())
	rule, known := access[op]
	d := s.newDeed(ctx, c, rule)
	switch {
	case err != nil:
	case !known:
		err = holdfast.Errorf(holdfast.ErrForbidden, "%s may not do %s: nobody may", c, op)
	default:
		err = cmp.Or(allow(snap, c, op, rule, ctx.Param), s.allowStale(c, op, rule))
	}
	if err != nil {
		s.cfg.Log.Warn("refused a request", "who", c.who, "from", c.from, "operation", op, "err", err)
		d.end(err)
		s.write(d)
		_, w := humago.Unwrap(ctx)
		writeProblem(w, err)
		return
	}
	inner := context.WithValue(context.WithValue(ctx.Context(), callerKey{}, c), deedKey{}, d)
	defer func() {
		if ctx.Status() >= 400 && d.err == nil {
			d.end((&api.ErrorResponse{Status: ctx.Status()}).Err())
		}
		s.write(d)
	}()
	next(huma.WithContext(ctx, inner))
}

// allow decides whether a caller may do an operation whose path has these parameters. ErrForbidden says who may, and
// ErrNotFound tells nothing of what the caller does not see.
func allow(snap *store.Snapshot, c caller, op string, r rule, param func(string) string) error {
	if !c.role.Covers(r.role) {
		return holdfast.Errorf(holdfast.ErrForbidden, "%s may not do %s: it needs the role %s", c, op, r.role)
	}
	if err := inScope(snap, c, op, r, param); err != nil || !r.inside || c.role == admin {
		return err
	}
	rep, ok := snap.Replicas.Get(param("replica"))
	if !ok {
		return nil // the handler answers ErrNotFound
	}
	what := "a release that is no longer known"
	if rel, ok := snap.ReleaseOfReplica(rep); ok {
		what = nodeAccess(snap, rep.App, &rel.Spec)
	}
	if what != "" {
		return holdfast.Errorf(holdfast.ErrForbidden, "%s may not do %s to replica %s: its service has %s, so that it needs the role admin", c, op, rep.ID, what)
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
	switch r.reach {
	case ofApp:
		name = "app " + param("app")
		sees = c.sees(param("app"))
		if _, there := snap.Apps.Get(param("app")); sees && !there && op != "deploy-app" {
			return holdfast.Errorf(holdfast.ErrNotFound, "no app %q", param("app"))
		}
	case ofReplica:
		name = "replica " + param("replica")
		rep, there := snap.Replicas.Get(param("replica"))
		sees = there && c.sees(rep.App)
	case ofVolume:
		name = "volume " + param("volume")
		sees = c.seesVolume(snap, param("volume"))
	case ofAll:
		name, sees = "all apps", false
	}
	if !sees {
		return holdfast.Errorf(holdfast.ErrForbidden, "%s may not do %s to %s: it is of another app, or not there", c, op, name)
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

// namesImage reports whether the caller may give an image this name: others may run what has it.
func (c caller) namesImage(ref string) error {
	if !c.scoped() || strings.HasPrefix(ref, image.LocalHost+"/") && c.seesImage(ref) {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrForbidden, "%s may not name an image %q, which other apps may run: it must begin with %s/%s/ (leave out image: beside build:)", c, ref, image.LocalHost, c.apps[0])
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
	return holdfast.Errorf(holdfast.ErrForbidden, "%s may not use image %s: it is of another app", c, ref)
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
			return holdfast.Errorf(holdfast.ErrForbidden, "%s may not use image %s: that digest is of another app's image, or of one without a name; an admin can deploy it", c, ref)
		}
	}
	return nil
}

// visibleDigests says of each digest in the node's images and in releases whether c may use it.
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

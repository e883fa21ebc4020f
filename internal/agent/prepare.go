package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// cleanupTimeout limits the cleanup after a replica ends.
const cleanupTimeout = 30 * time.Second

func (t *task) getImage(ctx context.Context) error {
	image, err := t.agent.images.Ensure(ctx, t.spec.Image, t.spec.PullPolicy)
	if err != nil {
		return err
	}
	t.image, t.config = image, image.Config
	return nil
}

func (t *task) prepareConfig(ctx context.Context) (err error) {
	if t.host, err = t.identify(); err != nil {
		return err
	}
	if t.oci, err = ociSpec(&t.spec, t.config, t.host.name); err != nil {
		return err
	}
	t.oci.Process.ApparmorProfile = t.profile(ctx)
	env, err := ownership.Env(&t.replica, &t.spec, t.agent.store.Snapshot().KeyspaceOf(&t.replica, &t.spec), network.Gateway)
	if err != nil {
		return err
	}
	t.oci.Process.Env = container.MergeEnv(t.oci.Process.Env, env)
	return nil
}

// profile returns the replica's AppArmor profile, or "" for none.
func (t *task) profile(ctx context.Context) string {
	s := t.spec.Security
	switch {
	case s.AppArmor == "unconfined", s.AppArmor == "" && (s.Privileged || t.agent.apparmor == nil):
		return ""
	case s.AppArmor != "":
		return s.AppArmor
	}
	return t.agent.apparmor.Confine(ctx)
}

// identity is a container's name, addresses and resolver configuration.
type identity struct {
	name  string
	addrs []netip.Addr
	netOf string // the replica whose network it shares; "" for its own or the host's
	dns   holdfast.DNS
	extra []string // extra hosts
	// own holds the /etc/hosts lines that resolve the service's names to this replica instead of
	// the VIP. Servers bind to those names, and health checks connect to them.
	own string
}

// identify returns the replica's network identity. As in Docker, it takes the node's host name with
// host networking, and another replica's identity if it shares that replica's network.
func (t *task) identify() (identity, error) {
	of, spec := &t.replica, &t.spec
	id := identity{dns: t.spec.DNS, extra: t.spec.ExtraHosts}
	if service, ok := cutService(t.spec.NetworkMode); ok {
		var err error
		if of, err = t.agent.runningReplica(t.replica.App, service, t.replica.Slot); err != nil {
			return id, err
		}
		release, ok := t.agent.store.Snapshot().Releases.Get(store.ReleaseKey(of.App, of.Service, of.Release))
		if !ok {
			return id, holdfast.Errorf(holdfast.ErrNotFound, "release %d of service %s, whose network it shares, is gone", of.Release, service)
		}
		spec, id.netOf = &release.Spec, of.ID
		id.extra = slices.Concat(spec.ExtraHosts, id.extra)
		if len(id.dns.Search)+len(id.dns.Options) == 0 {
			id.dns = spec.DNS
		}
	}
	id.name = hostnameOf(t.agent.store.Snapshot(), spec, of)
	if t.spec.NetworkMode == "host" {
		if name, err := os.Hostname(); err == nil {
			id.name = name
		}
	}
	id.name = cmp.Or(t.spec.Hostname, id.name)
	for _, a := range byPriority(spec.Networks) {
		if addr := of.Addresses[a.Network]; addr.IsValid() {
			id.addrs = append(id.addrs, addr)
			if spec.EndpointMode != "dnsrr" { // with dnsrr, replicas use these names to discover each other
				id.own += fmt.Sprintf("%s\t%s\n", addr, strings.Join(append([]string{of.Service}, a.Aliases...), " "))
			}
		}
	}
	return id, nil
}

// prepareVolumes prepares the mount sources and adds the mounts.
func (t *task) prepareVolumes(ctx context.Context) error {
	for _, m := range t.spec.Mounts {
		mount, err := t.mount(ctx, m)
		if err != nil {
			return fmt.Errorf("%s: %w", m.Target, err)
		}
		t.oci.Mounts = append(t.oci.Mounts, mount)
	}
	for target := range t.config.Volumes {
		if t.mountsAt(target) {
			continue
		}
		mount, err := t.mount(ctx, holdfast.Mount{Type: "volume", Target: target})
		if err != nil {
			return fmt.Errorf("%s: %w", target, err)
		}
		t.oci.Mounts = append(t.oci.Mounts, mount)
	}
	return nil
}

func (t *task) mountsAt(target string) bool {
	return slices.ContainsFunc(t.oci.Mounts, func(m specs.Mount) bool { return filepath.Clean(m.Destination) == filepath.Clean(target) })
}

func (t *task) mount(ctx context.Context, m holdfast.Mount) (specs.Mount, error) {
	switch m.Type {
	case "tmpfs":
		return tmpfsMount(m), nil
	case "bind":
		return t.bindMount(m)
	case "volume":
		return t.volumeMount(ctx, m)
	case "project":
		return t.projectMount(ctx, m)
	case "image":
		return t.imageMount(ctx, m)
	default:
		return specs.Mount{}, holdfast.Errorf(holdfast.ErrUnsupported, "mount type %s", m.Type)
	}
}

func tmpfsMount(m holdfast.Mount) specs.Mount {
	options := []string{"nosuid", "nodev", fmt.Sprintf("uid=%d", m.UID), fmt.Sprintf("gid=%d", m.GID)}
	if !m.Exec {
		options = append(options, "noexec")
	}
	if m.SizeBytes > 0 {
		options = append(options, fmt.Sprintf("size=%d", m.SizeBytes))
	}
	options = append(options, fmt.Sprintf("mode=%o", cmp.Or(m.FileMode, 0o1777)))
	if m.ReadOnly {
		options = append(options, "ro")
	}
	return specs.Mount{Destination: m.Target, Type: "tmpfs", Source: "tmpfs", Options: options}
}

func (t *task) bindMount(m holdfast.Mount) (specs.Mount, error) {
	err := volume.BindSource(m.Source, m.Target, m.CreateHost)
	if m.Shared && errors.Is(err, holdfast.ErrNotFound) {
		err = holdfast.Errorf(holdfast.ErrNotFound, "shared storage %s does not exist on node %s: mount it there", m.Source, t.agent.node.Name)
	}
	if err != nil {
		return specs.Mount{}, err
	}
	return t.bind(m.Source, m), nil
}

func (t *task) volumeMount(ctx context.Context, m holdfast.Mount) (specs.Mount, error) {
	var fill volume.Populate
	if !m.NoCopy {
		fill = volume.FromImage(t.image.Rootfs.EROFS, t.image.Rootfs.Dirs, m.Target)
	}
	if m.Source == "" {
		path, err := t.anonymousVolume(ctx, m.Target, fill)
		return t.bind(path, m), err
	}
	v, ok := t.app.Volumes[m.Source]
	if !ok {
		return specs.Mount{}, holdfast.Errorf(holdfast.ErrNotFound, "the app has no volume %s", m.Source)
	}
	labels := map[string]string{holdfast.AppLabel: t.app.Name, holdfast.VolumeLabel: m.Source}
	maps.Copy(labels, v.Labels)
	v.Labels = labels
	if t.agent.mounted != nil {
		if err := t.agent.mounted(ctx, v.Name); err != nil {
			return specs.Mount{}, err
		}
	}
	if err := t.recoverVolume(ctx, v); err != nil {
		return specs.Mount{}, err
	}
	path, err := t.agent.volumes.Acquire(ctx, v, t.replica.ID, fill)
	if err == nil && m.Subpath != "" {
		path, err = t.agent.volumes.Subpath(ctx, v.Name, t.replica.ID, m.Subpath)
	}
	return t.bind(path, m), err
}

// anonymousVolume returns the path of the anonymous volume at target, which belongs to the replica
// or to its lineage.
func (t *task) anonymousVolume(ctx context.Context, target string, fill volume.Populate) (string, error) {
	r := &t.replica
	if r.Lineage == "" {
		return t.agent.volumes.AcquireAnonymous(ctx, r.ID, target, fill)
	}
	v := holdfast.Volume{
		Name:   r.InheritedVolume(target),
		Labels: map[string]string{holdfast.AppLabel: r.App, holdfast.LineageLabel: r.Lineage},
	}
	if err := t.recoverVolume(ctx, v); err != nil {
		return "", err
	}
	return t.agent.volumes.Acquire(ctx, v, r.ID, fill)
}

// recoverVolume restores v from the chosen snapshot if an operator recovered it onto this node. It
// rejects a volume that is bound to another node, because any local data is stale.
func (t *task) recoverVolume(ctx context.Context, v holdfast.Volume) error {
	home := t.agent.store.Snapshot().BindingOn(v.Name, t.agent.node.ID)
	switch {
	case home.Node == "", home.Node != t.agent.node.ID && t.spec.Mode == holdfast.Global: // a global service has its own volume on each node
		return nil
	case home.Node != t.agent.node.ID:
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s is bound to node %s", v.Name, t.agent.store.Snapshot().NodeName(home.Node))
	case home.Epoch == 0:
		return nil
	}
	return t.agent.volumes.Recover(ctx, v, home.Snapshot)
}

// imageMount mounts a read-only copy of another image's files. The copy is removed with the
// replica.
func (t *task) imageMount(ctx context.Context, m holdfast.Mount) (specs.Mount, error) {
	other, err := t.agent.images.Ensure(ctx, m.Source, "")
	if err != nil {
		return specs.Mount{}, err
	}
	fill := volume.FromImage(other.Rootfs.EROFS, other.Rootfs.Dirs, cmp.Or(m.Subpath, "/"))
	path, err := t.agent.volumes.AcquireAnonymous(ctx, t.replica.ID, m.Target, fill)
	m.ReadOnly = true
	return t.bind(path, m), err
}

// bind mounts a host path. The mount is ID-mapped, so that root in the container is root in the
// volume even with a user namespace.
func (t *task) bind(source string, m holdfast.Mount) specs.Mount {
	options := []string{"rbind"}
	if m.Type == "bind" && !m.Recursive {
		options = []string{"bind"}
	}
	switch {
	case m.ReadOnly && m.WriteBelow:
		options = append(options, "ro")
	case m.ReadOnly:
		options = append(options, "rro") // includes submounts
	}
	options = append(options, cmp.Or(m.Propagation, "rprivate"))
	if m.Type != "bind" || !m.ReadOnly { // read-only binds are mapped on a best-effort basis; see unmapped
		options = append(options, "idmap")
	}
	return specs.Mount{Destination: m.Target, Type: "bind", Source: source, Options: options}
}

// takeSandbox takes a sandbox with its own user namespace, unless the service opts out or has a
// capability or mount that needs the host's.
func (t *task) takeSandbox(ctx context.Context) (err error) {
	opt := t.parkOptions()
	caps, mounts, err := t.inSandbox()
	if err != nil {
		return err
	}
	if c := nodeCapability(caps); c != "" && !opt.HostUserNS && opt.NetOf == "" && opt.Runtime != container.VM {
		opt.HostUserNS = true
		t.exposed = c + " would have no effect in a user namespace"
	}
	if t.sandbox, err = t.agent.pool.take(ctx, opt); err != nil || opt.NetOf != "" { // it shares that replica's user namespace too
		return err
	}
	source, err := t.unmapped(mounts)
	if err != nil || source == "" {
		return err
	}
	t.agent.pool.discard(t.sandbox.ID)
	opt.HostUserNS = true
	t.exposed = "it mounts " + source + ", whose file system does not support ID-mapped mounts"
	t.sandbox, err = t.agent.pool.take(ctx, opt)
	return err
}

// inSandbox returns the capabilities and mounts of the replica, and of those that will share its
// network and therefore its user namespace.
func (t *task) inSandbox() (caps []string, mounts []specs.Mount, err error) {
	caps, mounts = slices.Clone(t.oci.Process.Capabilities.Bounding), slices.Clone(t.oci.Mounts)
	snap := t.agent.store.Snapshot()
	for _, s := range snap.Services.All(t.replica.App + "/") {
		r, ok := snap.ReleaseOf(s)
		if !ok || r.Spec.NetworkMode != "service:"+t.replica.Service {
			continue
		}
		more, err := capabilities(r.Spec.Security)
		if err != nil {
			return nil, nil, fmt.Errorf("service %s: %w", s.Name, err)
		}
		caps = append(caps, more...)
		for _, m := range r.Spec.Mounts {
			if _, err := os.Stat(m.Source); m.Type == "bind" && err == nil {
				mounts = append(mounts, t.bind(m.Source, m))
			}
		}
	}
	return caps, mounts, nil
}

// unmapped returns the source of a mount that needs ID mapping for the sandbox's user namespace but
// does not support it, or "". Read-only mounts need it too, or the container could read only
// world-readable files. Exceptions are the submounts of a read-only mount, such as the host's /,
// and kernel file systems.
func (t *task) unmapped(mounts []specs.Mount) (string, error) {
	userNS := t.sandbox.UserNS()
	if userNS == "" {
		return "", nil
	}
	for _, m := range mounts {
		writes := slices.Contains(m.Options, "idmap")
		if !writes && (m.Type != "bind" || slices.Contains(m.Options, container.NoIDMap) || isKernelFS(m.Source)) {
			continue
		}
		if ok, err := volume.MapsIDs(m.Source, writes && slices.Contains(m.Options, "rbind"), userNS); err != nil || !ok {
			return m.Source, err
		}
	}
	return "", nil
}

// isKernelFS reports whether path is in a kernel pseudo file system.
func isKernelFS(path string) bool {
	below := func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }
	return below("/proc") || below("/sys") || below("/dev") && !below("/dev/shm")
}

func (t *task) parkOptions() container.SandboxOptions {
	if t.spec.Isolation == holdfast.IsolationVM {
		return container.SandboxOptions{Runtime: container.VM}
	}
	s := t.spec.Security
	return container.SandboxOptions{
		HostUserNS: s.UserNS == "host" || s.Privileged || s.PID == "host" || t.spec.NetworkMode == "host",
		HostNet:    t.spec.NetworkMode == "host",
		HostPID:    s.PID == "host", HostIPC: s.IPC == "host", HostUTS: s.UTS == "host",
		NetOf:   t.host.netOf,
		Runtime: t.spec.Runtime,
	}
}

// waitPeers waits until this node's rules and DNS are up to date, so that the replica can resolve
// and reach existing services, including its dependencies and the session store.
func (t *task) waitPeers(ctx context.Context) error {
	space := t.agent.store.Snapshot().KeyspaceOf(&t.replica, &t.spec)
	if s := t.spec.Sessions; space != nil && s != nil && s.InStore() && t.agent.sessions != nil {
		if err := t.agent.sessions(ctx, space.Password); err != nil {
			return err
		}
	}
	if mode := t.spec.NetworkMode; mode == "host" || mode == "none" {
		return nil
	}
	revision := t.agent.store.Snapshot().Revision
	t.agent.applied.await(ctx, revision)
	if t.agent.names == nil {
		return ctx.Err()
	}
	return t.agent.names(ctx, revision)
}

func (t *task) connectNetwork(ctx context.Context) error {
	if t.spec.NetworkMode != "" {
		return nil
	}
	err := t.agent.network.Connect(ctx, t.endpoint())
	if errors.Is(err, holdfast.ErrNotFound) { // retry with another sandbox
		return holdfast.Errorf(holdfast.ErrUnavailable, "%v", err)
	}
	return err
}

// endpoint lists the replica's addresses. The first is the source of egress traffic, so internal networks go last.
func (t *task) endpoint() network.Endpoint {
	var open, internal []network.Attachment
	for _, a := range byPriority(t.spec.Networks) {
		n := t.app.Networks[a.Network]
		switch at := (network.Attachment{Network: n.Name, Subnet: n.Subnet, Addr: t.replica.Addresses[a.Network]}); {
		case !at.Addr.IsValid():
		case n.Internal:
			internal = append(internal, at)
		default:
			open = append(open, at)
		}
	}
	return network.Endpoint{Sandbox: t.sandbox.ID, NetNS: t.sandbox.NetNS, Replica: t.replica.ID, Attachments: append(open, internal...)}
}

// containerSpec returns the spec for the runtime. The OCI config is not copied.
func (t *task) containerSpec() container.Spec {
	return container.Spec{
		ID: t.replica.ID, Sandbox: t.sandbox.ID, OCI: t.oci, Rootfs: t.image.Rootfs,
		User: userOf(t.spec.Process.User, t.config.User), Groups: t.spec.Process.GroupAdd,
		Init: t.spec.Process.Init || t.spec.Database != nil, Hold: t.spec.OneOff != nil && t.spec.OneOff.Hold, Stdin: t.spec.Process.Stdin, Log: t.logFile(),
		Labels: t.labels(),
	}
}

// userOf returns the user[:group] to run as. The image's user fills in an empty user, since
// "${UID}:${GID}" expands to ":" if the variables are unset.
func userOf(own, image string) string {
	user, group, _ := strings.Cut(own, ":")
	switch {
	case user == "" && group == "":
		return image
	case group == "":
		return user
	case user == "":
		user, _, _ = strings.Cut(cmp.Or(image, "0"), ":")
	}
	return user + ":" + group
}

func (t *task) labels() map[string]string {
	labels := map[string]string{labelStopSignal: t.config.StopSignal}
	if t.replica.Fenced(&t.spec) {
		labels[container.FencedLabel] = t.replica.Service
	}
	return labels
}

// waitLease waits until the node holds its lease, if the replica is fenced.
func (t *task) waitLease(ctx context.Context) error {
	if !t.replica.Fenced(&t.spec) || t.agent.lease == nil {
		return nil
	}
	if err := t.agent.lease.Wait(ctx); err != nil {
		return err
	}
	// A node that was declared dead regains its lease in a state where the slot has been
	// reassigned, possibly before this task is notified.
	if isLeaving(t.agent.store.Snapshot(), t.owner()) {
		<-ctx.Done()
	}
	return ctx.Err()
}

// labelStopSignal stores the image's stop signal for an agent that adopts the container.
const labelStopSignal = "holdfast.stop-signal"

func (t *task) logFile() container.Log {
	l := t.spec.Logging
	if l.Driver == "none" {
		return container.Log{}
	}
	return container.Log{Path: t.agent.logPath(t.replica.ID), MaxBytes: l.MaxBytes, MaxFiles: l.MaxFiles}
}

func (t *task) startContainer(ctx context.Context) error {
	if err := os.MkdirAll(filepath.Dir(t.agent.logPath(t.replica.ID)), 0o700); err != nil {
		return fmt.Errorf("create log directory: %w", err)
	}
	if t.sandbox.IsVM() {
		if t.owner() == t.replica.ID {
			t.report(holdfast.Preparing, "booting its virtual machine")
		}
		defer t.interruptBoot(ctx)()
	}
	status, err := t.agent.runtime.Start(ctx, t.containerSpec())
	switch {
	case errors.Is(err, holdfast.ErrNotFound): // the sandbox was lost with its supervisor
		return holdfast.Errorf(holdfast.ErrUnavailable, "%v", err)
	case errors.Is(err, holdfast.ErrUnavailable): // the container may have started
		t.started = true
		return err
	case err != nil:
		return err
	}
	t.started = true
	t.status.Started, t.status.PID = t.agent.clusterTime(status.Started), status.PID
	return nil
}

// interruptBoot kills the VM if ctx ends before done is called. It repeats that, because Start may not have created the container yet.
func (t *task) interruptBoot(ctx context.Context) (done func()) {
	booting, booted := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		for t.agent.runtime.Kill(booting, t.replica.ID) != nil && pause.For(booting, firstRetry) == nil {
		}
	})
	return func() { stop(); booted() }
}

// cleanup frees everything that the replica held on this node except its log. Errors are only
// logged, because the next agent removes orphans when it starts.
func (t *task) cleanup() {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	ids := []string{t.replica.ID}
	if !t.started && t.sandbox.ID != "" {
		ids = append(ids, t.sandbox.ID)
	}
	for _, id := range ids {
		if err := t.agent.runtime.Remove(ctx, id); err != nil {
			t.log.Warn("remove container", "id", id, "err", err)
		}
	}
	if t.sandbox.ID != "" && !t.sandbox.Opt.HostNet && t.sandbox.Opt.NetOf == "" {
		if err := t.agent.network.Release(ctx, t.sandbox.ID); err != nil {
			t.log.Warn("release network", "err", err)
		}
	}
	if err := t.agent.volumes.Release(ctx, t.replica.ID); err != nil {
		t.log.Warn("release volumes", "err", err)
	}
	if err := os.RemoveAll(t.agent.filesDir(t.replica.ID)); err != nil {
		t.log.Warn("remove files", "err", err)
	}
}

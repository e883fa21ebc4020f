package render

import (
	"cmp"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	colocationLabel = "holdfast.volume-group"
	// dataDir is the directory of a claim that containers see. The root has lost+found, with which databases refuse to initialize.
	dataDir = "data"
)

func (o Options) claimSpec(shared bool) corev1.PersistentVolumeClaimSpec {
	mode, class := corev1.ReadWriteOnce, o.StorageClass
	if shared && o.SharedStorageClass != "" {
		mode, class = corev1.ReadWriteMany, o.SharedStorageClass
	}
	spec := corev1.PersistentVolumeClaimSpec{
		AccessModes: []corev1.PersistentVolumeAccessMode{mode},
		Resources:   corev1.VolumeResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceStorage: o.VolumeSize}},
	}
	if class != "" {
		spec.StorageClassName = &class
	}
	return spec
}

// forVolume returns the options that apply to the claim of v. The pods that share a replicated volume run on one node.
func (o Options) forVolume(v holdfast.Volume) Options {
	if r := v.Replication; r != nil {
		o.StorageClass, o.SharedStorageClass, o.VolumeSize = o.ReplicatedClass, "", *resource.NewQuantity(r.Size, resource.BinarySI)
	}
	return o
}

// claimName returns the name of the claim for a volume. One with a name of its own, as after a restore, is another claim.
func (a *app) claimName(key string) string { return ClaimName(a.App.Name, a.App.Volumes[key].Name) }

// ClaimName returns the name of the claim for an app's volume. Further copies add a dot and a number.
func ClaimName(app, volume string) string { return uniqueLabel(strings.TrimPrefix(volume, app+"_")) }

// claims adds a claim for each named volume, and groups the services that must share a node to share one.
func (a *app) claims() {
	a.colocated, a.shared = map[string]string{}, map[string]bool{}
	claimed := map[string]string{} // volume names by claim
	for _, key := range slices.Sorted(maps.Keys(a.App.Volumes)) {
		v := a.App.Volumes[key]
		users := slices.DeleteFunc(slices.Clone(a.ordered), func(s *service) bool {
			return !slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool { return m.Type == "volume" && a.App.Volumes[m.Source].Name == v.Name })
		})
		if len(users) == 0 || len(v.DriverOpts) > 0 {
			continue
		}
		first := users[0]
		if other := claimed[a.claimName(key)]; other != "" && other != v.Name {
			first.report(Invalid, "volumes", key, "the volumes %s and %s would both be the claim %s: rename one", other, v.Name, a.claimName(key))
		}
		claimed[a.claimName(key)] = v.Name
		_, most := first.replicas()
		// The pods of a stateless service overlap in an update.
		shared := len(users) > 1 || most > 1 || first.Kind != holdfast.Stateful && !first.completes
		if v.External {
			first.report(Note, "volumes", key, "volume %s is external: create the claim %s, with its files in the directory %s", key, a.claimName(key), dataDir)
		} else if a.Engine == nil { // the engine's claims are made with the pods
			first.addShared(&corev1.PersistentVolumeClaim{
				TypeMeta: kind("v1", "PersistentVolumeClaim"), ObjectMeta: a.meta(a.claimName(key)), Spec: a.forVolume(v).claimSpec(shared),
			})
		}
		if v.Replication != nil && a.ReplicatedClass == "" {
			first.report(Invalid, "volumes", key, "volume %s has replicas: name a StorageClass that replicates, with --replicated-storage-class of holdfast kube install or export", key)
		}
		if v.Snapshots != nil {
			first.report(Unsupported, "volumes", key, "volume %s gets no scheduled snapshots on Kubernetes: use your cluster's backup tool", key)
		}
		if shared {
			a.shared[v.Name] = true
		}
		if shared && v.Replication != nil {
			a.colocate(users, uniqueLabel(key))
		} else if shared && a.SharedStorageClass == "" {
			first.report(Note, "volumes", key, "the pods that share volume %s run on one node; with --shared-storage-class they can spread", key)
			a.colocate(users, uniqueLabel(key))
		}
	}
}

// colocate puts services, and those that already share a node with them, into one group.
func (a *app) colocate(services []*service, group string) {
	for _, s := range services {
		former := a.colocated[s.Name]
		for other, theirs := range a.colocated {
			if theirs == former {
				a.colocated[other] = group
			}
		}
		a.colocated[s.Name] = group
	}
}

// anonymousVolumes returns the targets of the volumes without a name, including the image's.
func (s *service) anonymousVolumes() []string {
	spec := *s.Spec
	spec.ImageVolumes = slices.Sorted(maps.Keys(s.image.Config.Volumes))
	return spec.AnonymousVolumes()
}

// keepsAnonymous reports whether a pod inherits the anonymous volumes of its predecessor.
func (s *service) keepsAnonymous() bool {
	if s.Engine != nil {
		return s.Inherits()
	}
	return s.Kind == holdfast.Stateful && s.Mode == holdfast.Replicated && !s.completes
}

func (s *service) anonymousClaims() (claims []corev1.PersistentVolumeClaim) {
	for _, target := range s.anonymousVolumes() {
		claims = append(claims, corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Name: uniqueLabel(target)}, Spec: s.claimSpec(false)})
	}
	return claims
}

// addVolume adds a volume to the pod, and reports whether it is new.
func (s *service) addVolume(name string, source corev1.VolumeSource) bool {
	if slices.ContainsFunc(s.pod.Volumes, func(v corev1.Volume) bool { return v.Name == name }) {
		return false
	}
	s.pod.Volumes = append(s.pod.Volumes, corev1.Volume{Name: name, VolumeSource: source})
	return true
}

func (s *service) mount(name string, m holdfast.Mount, subPath string) {
	s.main.VolumeMounts = append(s.main.VolumeMounts, corev1.VolumeMount{Name: name, MountPath: m.Target, SubPath: subPath, ReadOnly: m.ReadOnly})
}

// seed is a volume that starts with the image's files at a mount's target.
type seed struct{ volume, target string }

// checkUnnamedData reports data outside named volumes that a new pod would lack.
func (s *service) checkUnnamedData() {
	if s.Kind != holdfast.Stateful || s.completes || s.Engine != nil {
		return
	}
	_, inspected := s.Images[s.Image]
	if !s.keepsAnonymous() && len(s.anonymousVolumes()) > 0 {
		s.unsupported("volumes", "a DaemonSet's pod does not inherit anonymous volumes, so each update deletes the data in %s", s.anonymousVolumes()[0])
	} else if !inspected && !slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool { return !m.ReadOnly }) {
		s.unsupported("", "with --offline the image's volumes are unknown, so a new pod starts without data: add a named volume")
	}
}

func (s *service) mountAll() {
	s.checkUnnamedData()
	var seeds []seed
	mountVolume := func(name string, m holdfast.Mount) {
		s.mount(name, m, path.Join(dataDir, m.Subpath))
		if !m.NoCopy && m.Subpath == "" && !slices.ContainsFunc(seeds, func(d seed) bool { return d.volume == name }) {
			seeds = append(seeds, seed{name, m.Target})
		}
	}
	for _, m := range s.Mounts {
		switch {
		case m.Type == "tmpfs":
			s.mountMemory(m)
		case m.Type == "bind":
			s.mountBind(m)
		case m.Type == "project":
			s.report(Invalid, "volumes", m.Target, "this copy of project files is for machines: deploy with the context that holdfast kube install made")
		case m.Type == "image":
			s.addVolume(uniqueLabel(m.Target), corev1.VolumeSource{Image: &corev1.ImageVolumeSource{Reference: s.imageOf(m.Source).Ref}})
			s.mount(uniqueLabel(m.Target), m, m.Subpath)
			s.report(Note, "volumes", m.Target, "an image mount needs Kubernetes 1.35, or the ImageVolume feature gate")
		case m.Source == "": // anonymous
		case len(s.App.Volumes[m.Source].DriverOpts) > 0:
			s.mountRemote(m)
		case s.Mode == holdfast.Global:
			s.report(Invalid, "volumes", m.Target, "a DaemonSet cannot have a claim for each node: mount a directory of the nodes instead")
		default:
			name := "volume-" + uniqueLabel(m.Source)
			s.addVolume(name, corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: s.claimOf(m.Source)}})
			mountVolume(name, m)
		}
	}
	for _, target := range s.anonymousVolumes() {
		m := holdfast.Mount{Target: target}
		if i := slices.IndexFunc(s.Mounts, func(m holdfast.Mount) bool { return m.Target == target }); i >= 0 {
			m = s.Mounts[i]
		} else if !s.keepsAnonymous() {
			continue // the container runtime provides it
		}
		if !s.keepsAnonymous() {
			s.addVolume(uniqueLabel(target), corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}})
		} else if s.Engine != nil {
			s.addInheritedClaim(target)
		}
		mountVolume(uniqueLabel(target), m)
	}
	if s.Security.ShmBytes > 0 && !slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool { return m.Target == "/dev/shm" }) {
		s.mountMemory(holdfast.Mount{Target: "/dev/shm", SizeBytes: s.Security.ShmBytes})
	}
	for _, f := range s.Files {
		s.mountFile(f)
	}
	s.seedVolumes(seeds)
}

// seedVolumes gives each empty volume the files, owner and mode of its target in the image, as Docker does. It never
// overwrites a file, because other pods may use the volume, and keeps an owner that one of them has set.
// The marker makes the next pod finish an interrupted copy.
func (s *service) seedVolumes(seeds []seed) {
	if seeds == nil && !s.replicatesDatabase() {
		return
	}
	script := `seed() {
  $0 mkdir -p "$1/data"
  [ -d "$2" ] || return 0
  [ -e "$1/seeding" ] || [ -z "$($0 ls -A "$1/data")" ] || return 0
  : >"$1/seeding"
  copy=$($0 mktemp -d "$1/copy.XXXXXX")
  $0 cp -a "$2/." "$copy"
  $0 sync -f "$copy"
  if [ "$($0 stat -c %u "$1/data")" = 0 ]; then
    $0 chmod "$($0 stat -Lc %a "$2")" "$1/data"
    $0 chown "$($0 stat -Lc %u:%g "$2")" "$1/data"
  fi
  $0 find "$copy" -mindepth 1 -maxdepth 1 -exec $0 mv -n {} "$1/data" ';'
  $0 rm -rf "$1/seeding" "$copy"
}
`
	var mounts []corev1.VolumeMount
	for _, d := range seeds {
		mounts = append(mounts, corev1.VolumeMount{Name: d.volume, MountPath: "/.volumes/" + d.volume})
		script += shellWords("seed", "/.volumes/"+d.volume, d.target) + "\n"
	}
	if s.replicatesDatabase() { // the manager's user is not known
		const at = "/.volumes/holdfast"
		mounts, script = append(mounts, corev1.VolumeMount{Name: s.dataVolume(), MountPath: at}), script+"$0 mkdir -p -m 777 "+at+"/"+managerDir+"\n"
	}
	command, tools := s.shell(script)
	s.addInit(corev1.Container{
		Name: "seed-volumes", Image: s.image.Ref, ImagePullPolicy: s.main.ImagePullPolicy, Command: escapeAll(command), VolumeMounts: append(mounts, tools),
		SecurityContext: &corev1.SecurityContext{RunAsUser: new(int64(0))},
	})
}

func (s *service) mountMemory(m holdfast.Mount) {
	dir := &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory}
	if m.SizeBytes > 0 {
		dir.SizeLimit = new(bytesOf(m.SizeBytes))
	}
	if m.UID != 0 || m.GID != 0 || m.FileMode&0o777 != 0 && m.FileMode&0o777 != 0o777 {
		s.report(Note, "", "", "the tmpfs at %s belongs to root, and all users can write to it", m.Target)
	}
	s.addVolume(uniqueLabel(m.Target), corev1.VolumeSource{EmptyDir: dir})
	s.mount(uniqueLabel(m.Target), m, "")
}

var nfsServer = regexp.MustCompile(`(?:^|,)addr=([^,]+)`)

// mountRemote mounts a volume that has driver options.
func (s *service) mountRemote(m holdfast.Mount) {
	options := s.App.Volumes[m.Source].DriverOpts
	server, export, _ := strings.Cut(options["device"], ":")
	if found := nfsServer.FindStringSubmatch(options["o"]); found != nil {
		server = found[1]
	}
	if !strings.HasPrefix(options["type"], "nfs") || server == "" || !path.IsAbs(export) {
		s.report(Invalid, "volumes", m.Target, "the driver_opts of volume %s have no equivalent: create a claim for it, and mark the volume as external", m.Source)
		return
	}
	if options["o"] != "" && options["o"] != "addr="+server {
		s.report(Note, "volumes", m.Target, "volume %s is mounted with the nodes' default NFS options", m.Source)
	}
	name := "volume-" + uniqueLabel(m.Source)
	m.ReadOnly = m.ReadOnly || slices.Contains(strings.Split(options["o"], ","), "ro")
	s.addVolume(name, corev1.VolumeSource{NFS: &corev1.NFSVolumeSource{Server: server, Path: export}})
	s.mount(name, m, m.Subpath)
}

func (s *service) mountBind(m holdfast.Mount) {
	tree, inProject := s.Project[m.Source]
	isFile := len(tree.Files) == 1 && tree.Files[0].Path == ""
	switch {
	case !inProject || m.Shared:
		s.mountHostPath(m)
	case !m.ReadOnly && !isFile && !m.IsInitScript():
		s.report(Invalid, "volumes", m.Target, "pods cannot write to the project's directory: add :ro, or use a named volume")
	case tree.Problem != "":
		s.report(Invalid, "volumes", m.Target, "%s: copy it into the image", tree.Problem)
	default:
		if !m.ReadOnly {
			s.report(Note, "volumes", m.Target, "it is a read-only copy of the project's files")
		}
		private := slices.ContainsFunc(tree.Files, func(f File) bool {
			return f.Mode&0o004 == 0 || strings.HasPrefix(path.Base(cmp.Or(f.Path, m.Source)), ".env") || strings.HasPrefix(f.Path, ".git/")
		})
		s.mountTree(s.name+"-"+path.Base(m.Target), m.Target, private, tree.Files)
	}
}

func (s *service) mountHostPath(m holdfast.Mount) {
	if s.Engine != nil && !m.Shared && !holdfast.IsSystemPath(path.Clean(m.Source)) {
		s.report(Invalid, "volumes", m.Target, "%s is outside the project: move it there, use a named volume, or declare that all nodes have it (x-holdfast: {shared: true})", m.Source)
	}
	samePath := m.Shared || m.ReadOnly || holdfast.IsSystemPath(m.Source) || s.Mode == holdfast.Global
	if !samePath && !s.pinned && s.Engine == nil {
		s.report(Invalid, "volumes", m.Target, "a pod that moves would leave its data in %s behind: use a named volume, or constrain the service to one node.hostname", m.Source)
	}
	s.report(Note, "volumes", m.Target, "it is a path on the node (hostPath), which the baseline Pod Security level forbids")
	s.addVolume(uniqueLabel(m.Target), corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: m.Source}})
	s.mount(uniqueLabel(m.Target), m, "")
	mount := &s.main.VolumeMounts[len(s.main.VolumeMounts)-1]
	if strings.HasSuffix(m.Propagation, "shared") && s.Security.Privileged {
		mount.MountPropagation = new(corev1.MountPropagationBidirectional)
	} else if strings.HasSuffix(m.Propagation, "shared") || strings.HasSuffix(m.Propagation, "slave") {
		mount.MountPropagation = new(corev1.MountPropagationHostToContainer)
	}
	switch {
	case !m.ReadOnly || m.WriteBelow:
	case mount.MountPropagation == nil:
		mount.RecursiveReadOnly = new(corev1.RecursiveReadOnlyIfPossible)
	default:
		s.report(Note, "volumes", m.Target, "with propagation, the mounts below a read-only mount stay writable")
	}
}

// mountFile mounts a Compose secret or config.
func (s *service) mountFile(f holdfast.FileMount) {
	key := map[bool]string{true: "secrets", false: "configs"}[f.Secret]
	data, mode := s.content(f), fs.FileMode(f.Mode)
	if len(data) > MaxTreeBytes {
		s.report(Invalid, key, f.Name, "%s is larger than Kubernetes' limit of 1 MiB", f.Name)
		return
	}
	if (f.UID != 0 || f.GID != 0) && mode&0o004 == 0 {
		s.report(Note, key, f.Name, "%s belongs to root, so it is made readable for all users in the container", f.Name)
		mode = readableByAll(mode)
	}
	if f.External != "" && s.Engine == nil {
		s.mountExternal(key, f, mode)
		return
	}
	s.mountFiles(f.Name, f.Target, f.Secret, []File{{Mode: mode, Data: data}})
}

// mountExternal mounts a Secret or ConfigMap that the user creates.
func (s *service) mountExternal(key string, f holdfast.FileMount, mode fs.FileMode) {
	name, items := Label(f.External), []corev1.KeyToPath{{Key: f.External, Path: f.External, Mode: new(int32(mode))}}
	what, source := "secret generic", corev1.VolumeSource{Secret: &corev1.SecretVolumeSource{SecretName: name, Items: items}}
	if !f.Secret {
		what, source = "configmap", corev1.VolumeSource{ConfigMap: &corev1.ConfigMapVolumeSource{LocalObjectReference: corev1.LocalObjectReference{Name: name}, Items: items}}
	}
	s.report(Note, key, f.Name, "%s is external: in the app's namespace, run kubectl create %s %s --from-file=%s=FILE", f.Name, what, name, f.External)
	s.addVolume(uniqueLabel(f.Target), source)
	s.mount(uniqueLabel(f.Target), holdfast.Mount{Target: f.Target, ReadOnly: true}, f.External)
}

func readableByAll(mode fs.FileMode) fs.FileMode {
	if mode&0o111 != 0 {
		return 0o555
	}
	return 0o444
}

// mountTree mounts project files. They belong to root in a pod, so all its users may read them.
func (s *service) mountTree(name, target string, secret bool, files []File) {
	files = slices.Clone(files)
	for i := range files {
		files[i].Mode = readableByAll(files[i].Mode)
	}
	for _, m := range s.Mounts { // a read-only mount must contain the directories of the mounts below it
		dir, below := strings.CutPrefix(path.Clean(m.Target)+"/", path.Clean(target)+"/")
		if below && dir != "" && m.Type != "bind" && !slices.ContainsFunc(files, func(f File) bool { return strings.HasPrefix(f.Path, dir) }) {
			files = append(files, File{Path: dir + ".keep", Mode: 0o444, Data: []byte{}})
		}
	}
	s.mountFiles(name, target, secret, files)
}

var notInKey = regexp.MustCompile(`[^-._a-zA-Z0-9]|^\.\.`)

// mountFiles mounts a file or a directory from an immutable Secret or ConfigMap. Its name changes with its content, and so
// replaces the pods. Mounting a subpath hides the symbolic links of such a volume.
func (s *service) mountFiles(name, target string, secret bool, files []File) {
	const root = "content"
	data := map[string][]byte{}
	var items []corev1.KeyToPath
	for _, f := range files {
		key := notInKey.ReplaceAllString(path.Base(cmp.Or(f.Path, name)), "_")
		if _, taken := data[key]; taken || len(key) > 200 {
			key = hash(f.Path)
		}
		data[key], items = f.Data, append(items, corev1.KeyToPath{Key: key, Path: path.Join(root, f.Path), Mode: new(int32(f.Mode.Perm()))})
	}
	volume, meta := uniqueLabel(target), s.app.meta(versioned(name, data))
	switch {
	case len(files) == 0:
		s.addVolume(volume, corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}})
	case secret:
		s.addShared(&corev1.Secret{TypeMeta: kind("v1", "Secret"), ObjectMeta: meta, Immutable: new(true), Data: data})
		s.addVolume(volume, corev1.VolumeSource{Secret: &corev1.SecretVolumeSource{SecretName: meta.Name, Items: items}})
	default:
		s.addShared(configMap(meta, data))
		s.addVolume(volume, corev1.VolumeSource{ConfigMap: &corev1.ConfigMapVolumeSource{LocalObjectReference: corev1.LocalObjectReference{Name: meta.Name}, Items: items}})
	}
	size := 0
	for _, content := range data {
		size += len(content)
	}
	if size > clientSideLimit && s.Engine == nil {
		s.note("", "%s is too large for a plain kubectl apply: add --server-side", target)
	}
	s.mount(volume, holdfast.Mount{Target: target, ReadOnly: true}, root)
}

// clientSideLimit is how much data surely fits into the annotation in which kubectl apply repeats an object.
const clientSideLimit = 128 << 10

func configMap(meta metav1.ObjectMeta, data map[string][]byte) *corev1.ConfigMap {
	c := &corev1.ConfigMap{TypeMeta: kind("v1", "ConfigMap"), ObjectMeta: meta, Immutable: new(true), Data: map[string]string{}, BinaryData: map[string][]byte{}}
	for key, content := range data {
		if utf8.Valid(content) && !slices.Contains(content, 0) {
			c.Data[key] = string(content)
		} else {
			c.BinaryData[key] = content
		}
	}
	return c
}

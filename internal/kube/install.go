package kube

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/mirror"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// installer is the field manager of an installation's own objects.
const installer = render.Name + "-install"

// Install creates, upgrades or repairs the installation, and returns when all its members are ready. It calls progress with what it
// is waiting for, whenever that changes. It can be repeated after any interruption.
func (in *Installation) Install(ctx context.Context, s render.Settings, members int, progress func(string)) error {
	if err := in.check(ctx, &s, members); err != nil {
		return err
	}
	if err := in.Client.Create(ctx, s.NewNamespace(in.Namespace), false); err != nil {
		if _, missing := client.Get[client.Metadata](ctx, in.Client, client.Ref{Kind: "Namespace", Name: in.Namespace}); missing != nil {
			return err
		}
	}
	s.Members = nil
	for i, service := range s.Addresses(members) {
		address, err := in.applyAddress(ctx, service)
		if err != nil {
			return err
		}
		if i == 0 {
			s.Internal = address
		} else {
			s.Members = append(s.Members, address)
		}
	}
	for _, o := range s.Install() {
		if err := in.Client.Apply(ctx, installer, o); err != nil {
			return fmt.Errorf("%s: %w", client.RefOf(o), err)
		}
	}
	if s.Registry != "" {
		if err := in.deleteAll(ctx, client.Ref{Kind: "DaemonSet", Namespace: in.Namespace}); err != nil {
			return err
		}
	}
	enrolling := map[string]time.Time{}
	for last := ""; ; {
		waiting, err := in.advance(ctx, &s, enrolling)
		switch {
		case ctx.Err() != nil:
			return holdfast.Errorf(holdfast.ErrUnavailable, "the installation is not ready (%s): run holdfast kube install again to keep waiting", last)
		case err != nil || waiting == "":
			return err
		case waiting != last:
			last = waiting
			progress(waiting)
		}
		_ = pause.For(ctx, 300*time.Millisecond) // the next round checks ctx
	}
}

// DefaultMembers returns how many members a new installation should have: three if there are that many nodes for them.
func (in *Installation) DefaultMembers(ctx context.Context) (int, error) {
	nodes, err := in.usableNodes(ctx)
	if nodes >= 3 {
		return 3, err
	}
	return 1, err
}

func (in *Installation) usableNodes(ctx context.Context) (int, error) {
	nodes, err := client.List[corev1.Node](ctx, in.Client, client.Ref{Kind: "Node"}, corev1.LabelOSStable+"=linux")
	return len(slices.DeleteFunc(nodes, func(n *corev1.Node) bool {
		return slices.ContainsFunc(n.Spec.Taints, func(t corev1.Taint) bool { return t.Effect != corev1.TaintEffectPreferNoSchedule })
	})), err
}

// check refuses an installation that could never become ready, before anything is created.
func (in *Installation) check(ctx context.Context, s *render.Settings, members int) error {
	if nodes, err := in.usableNodes(ctx); err != nil {
		return err
	} else if members > len(s.Members) && members > nodes {
		return holdfast.Errorf(holdfast.ErrInvalid, "--members %d: each member needs its own node, and %d take pods", members, nodes)
	}
	var class *string
	if s.Options.StorageClass != "" {
		class = &s.Options.StorageClass
	}
	if err := in.Client.CheckStorageClass(ctx, class); err != nil {
		return err
	}
	if name := s.Options.PullSecret; name != "" {
		if _, err := client.Get[client.Metadata](ctx, in.Client, in.ref("Secret", name)); err != nil {
			return fmt.Errorf("--pull-secret: create it in namespace %s with kubectl create secret docker-registry: %w", in.Namespace, err)
		}
	}
	// The claims of a StatefulSet cannot be changed, and they need not be for the class of later volumes.
	old, err := client.Get[appsv1.StatefulSet](ctx, in.Client, in.ref(render.StatefulSet, render.Name))
	if err == nil && len(old.Spec.VolumeClaimTemplates) == 1 {
		s.StateClass = *cmp.Or(old.Spec.VolumeClaimTemplates[0].Spec.StorageClassName, new(string))
	} else if errors.Is(err, holdfast.ErrNotFound) {
		s.StateClass, err = s.Options.StorageClass, nil
	}
	return err
}

func (in *Installation) applyAddress(ctx context.Context, service *corev1.Service) (netip.Addr, error) {
	if err := in.Client.Apply(ctx, installer, service); err != nil {
		return netip.Addr{}, err
	}
	applied, err := client.Get[corev1.Service](ctx, in.Client, client.RefOf(service))
	if err != nil {
		return netip.Addr{}, err
	}
	return netip.ParseAddr(applied.Spec.ClusterIP)
}

// enrollAgainAfter is how long a member has to use its enrollment.
const enrollAgainAfter = 20 * time.Second

// advance enrolls a member if one needs it, and returns what is left to wait for; "" if nothing. enrolling holds when each
// member was last told to enroll.
func (in *Installation) advance(ctx context.Context, s *render.Settings, enrolling map[string]time.Time) (waiting string, _ error) {
	set, err := client.Get[appsv1.StatefulSet](ctx, in.Client, in.ref(render.StatefulSet, render.Name))
	if err != nil {
		return "", err
	}
	pods, err := in.memberPods(ctx)
	if err != nil {
		return "", err
	}
	if len(pods) < len(s.Members) {
		if err := in.admits(ctx, set.Spec.Template); err != nil {
			return "", err
		}
		return "creating the members' pods", nil
	}
	var enrolled, blank []string
	for _, p := range pods {
		if isReady(p) {
			enrolled = append(enrolled, p.Name)
			continue
		}
		if why := podProblem(p); why != "" {
			if p.Labels[appsv1.StatefulSetRevisionLabel] != set.Status.UpdateRevision && set.Status.ObservedGeneration == set.Generation {
				// A StatefulSet never replaces a pod that a bad upgrade has broken.
				err = errors.Join(err, in.Client.Delete(ctx, in.ref("Pod", p.Name), string(p.UID), nil))
			}
			waiting = cmp.Or(waiting, p.Name+": "+why)
		} else if done, failed := in.enroll(ctx, p.Name, nil); failed != nil {
			waiting = cmp.Or(waiting, p.Name+": "+failed.Error())
		} else if done {
			enrolled = append(enrolled, p.Name)
		} else {
			blank = append(blank, p.Name)
		}
	}
	switch {
	case err != nil:
		return "", err
	case len(blank) > 0 && (len(enrolled) > 0 || len(blank) == len(pods)): // a member that cannot be asked may have the cluster
		if time.Since(enrolling[blank[0]]) > enrollAgainAfter {
			if err := in.enrollFirst(ctx, blank[0], enrolled); err != nil {
				return "enrolling " + blank[0] + ": " + err.Error(), nil
			}
			enrolling[blank[0]] = time.Now()
		}
		return "enrolling " + blank[0], nil
	case waiting != "":
		return waiting, nil
	case set.Status.ObservedGeneration < set.Generation || int(set.Status.UpdatedReplicas) < len(pods) || slices.ContainsFunc(pods, func(p *corev1.Pod) bool { return !isReady(p) }):
		return fmt.Sprintf("%d of %d members are ready, %d are up to date", set.Status.ReadyReplicas, len(pods), set.Status.UpdatedReplicas), nil
	}
	return in.awaitRelays(ctx, s)
}

// admits returns an error if a quota or a policy refuses the pods of a template.
func (in *Installation) admits(ctx context.Context, template corev1.PodTemplateSpec) error {
	template.Spec.Volumes = append(slices.Clip(template.Spec.Volumes), corev1.Volume{Name: render.StateVolume})
	if err := in.Client.Admits(ctx, in.Namespace, template); errors.Is(err, holdfast.ErrForbidden) && !strings.Contains(err.Error(), "service account") { // that is still being created
		return err
	}
	return nil
}

// podProblem says why a member's container does not run, or "" if it does.
func podProblem(p *corev1.Pod) string {
	pod := mirror.Summarize(p)
	switch {
	case pod.Deleting:
		return "stopping"
	case slices.ContainsFunc(p.Status.InitContainerStatuses, func(c corev1.ContainerStatus) bool {
		return c.Name == render.MemberRole && c.State.Running != nil
	}):
		return ""
	case pod.FailedInit != "":
		return pod.Waiting + "; see kubectl logs -n " + p.Namespace + " " + p.Name
	}
	return cmp.Or(pod.Waiting, "starting")
}

func (in *Installation) awaitRelays(ctx context.Context, s *render.Settings) (waiting string, _ error) {
	if s.Registry != "" {
		return "", nil
	}
	relays, err := client.Get[appsv1.DaemonSet](ctx, in.Client, client.RefOf(s.Relay()))
	if err != nil || relays.Status.NumberReady > 0 && relays.Status.CurrentNumberScheduled == relays.Status.DesiredNumberScheduled { // some nodes may be down
		return "", err
	}
	if err := in.admits(ctx, relays.Spec.Template); err != nil {
		return "", fmt.Errorf("%w\nWithout --registry, nodes pull built images through a host port: allow that in the namespace, or use a registry", err)
	}
	return "starting the image relays", nil
}

// enrollFirst makes pod join the cluster of the enrolled members or, if there are none, found one.
func (in *Installation) enrollFirst(ctx context.Context, pod string, enrolled []string) error {
	var enrollment render.Enrollment
	if len(enrolled) > 0 {
		member := in.API(enrolled[0])
		defer member.Close()
		cluster, err := member.Cluster(ctx)
		if err != nil {
			return err
		}
		for _, n := range cluster.Nodes {
			if n.Name == pod { // it has lost its disk
				if _, err := member.RemoveNode(ctx, n.ID, false); err != nil {
					return err
				}
			}
		}
		token, err := member.MakeToken(ctx, api.TokenRequest{Role: holdfast.RoleMember, TTL: int(time.Minute.Seconds())})
		if err != nil {
			return err
		}
		enrollment = render.Enrollment{Join: token.Address, Token: token.Token}
	}
	_, err := in.enroll(ctx, pod, &enrollment)
	return err
}

func (in *Installation) exec(ctx context.Context, pod string, streams client.Streams, args ...string) error {
	var message bytes.Buffer
	streams.Stderr = &message
	code, err := in.Client.Exec(ctx, client.Container{Namespace: in.Namespace, Pod: pod, Name: render.MemberRole}, append([]string{ownProgram, render.PodCommand}, args...), streams)
	if err == nil && code != 0 {
		err = holdfast.Errorf(holdfast.ErrUnavailable, "%s", strings.TrimSpace(message.String()))
	}
	return err
}

// enroll reports whether a member has a cluster, and otherwise gives it the enrollment, if that is not nil.
func (in *Installation) enroll(ctx context.Context, pod string, enrollment *render.Enrollment) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var out bytes.Buffer
	streams, args := client.Streams{Stdout: &out}, []string{render.EnrollRole}
	if enrollment != nil {
		text, _ := json.Marshal(enrollment) // it is plain data
		streams.Stdin, args = bytes.NewReader(text), append(args, "-")
	}
	if err := in.exec(ctx, pod, streams, args...); err != nil {
		return false, err
	}
	return strconv.ParseBool(out.String())
}

// API returns a client with the rights of an admin. It needs the right to exec in a member's pod, and no Holdfast user.
func (in *Installation) API(pod string) *api.Client {
	return api.NewClient("pod "+pod, func(ctx context.Context) (net.Conn, error) {
		ours, theirs := net.Pipe()
		go func() {
			defer theirs.Close()
			_ = in.exec(context.WithoutCancel(ctx), pod, client.Streams{Stdin: theirs, Stdout: theirs}, render.APIRole) // the request reports a closed connection
		}()
		return ours, nil
	})
}

// deleteAll deletes the objects of r that the installation has created.
func (in *Installation) deleteAll(ctx context.Context, r client.Ref) error {
	all, err := client.List[client.Metadata](ctx, in.Client, r, render.OwnerLabel+"="+in.Namespace)
	for _, o := range all {
		err = errors.Join(err, in.Client.Delete(ctx, client.Ref{Kind: r.Kind, Namespace: o.Namespace, Name: o.Name}, string(o.UID), nil))
	}
	return err
}

// awaitGone waits until none of the installation's objects of r are left.
func (in *Installation) awaitGone(ctx context.Context, r client.Ref) error {
	for {
		left, err := client.List[client.Metadata](ctx, in.Client, r, render.OwnerLabel+"="+in.Namespace)
		if err != nil || len(left) == 0 {
			return err
		}
		if pause.For(ctx, 300*time.Millisecond) != nil {
			return holdfast.Errorf(holdfast.ErrUnavailable, "%s is still being deleted: run holdfast kube uninstall again", client.Ref{Kind: r.Kind, Namespace: left[0].Namespace, Name: left[0].Name})
		}
	}
}

// Uninstall stops Holdfast and all its apps. It keeps what a later Install needs to bring them back: claims, namespaces, role
// bindings, settings and cluster IPs. With data, it deletes those too, except namespaces, which others may have used.
func (in *Installation) Uninstall(ctx context.Context, data bool, progress func(string)) error {
	progress("stopping Holdfast")
	members := in.ref("Pod", "")
	if err := errors.Join(in.deleteAll(ctx, in.ref(render.StatefulSet, "")), in.deleteAll(ctx, in.ref("DaemonSet", ""))); err != nil {
		return err
	}
	if err := in.awaitGone(ctx, members); err != nil { // a leader would create the apps' objects again
		return err
	}
	progress("stopping the apps")
	kinds := slices.Concat(render.AppKinds, []string{"ClusterRoleBinding", "ClusterRole", "Role", "ServiceAccount", "RoleBinding"})
	for _, kind := range kinds {
		all, err := client.List[client.Metadata](ctx, in.Client, client.Ref{Kind: kind}, render.OwnerLabel+"="+in.Namespace)
		for _, o := range all {
			if r := (client.Ref{Kind: kind, Namespace: o.Namespace, Name: o.Name}); data || !in.holdsData(r) {
				err = errors.Join(err, in.Client.Delete(ctx, r, string(o.UID), nil))
			}
		}
		if err == nil && kind == render.Job { // the pods keep their network policies until they are gone
			err = in.awaitGone(ctx, client.Ref{Kind: "Pod"})
		}
		if err != nil {
			return err
		}
	}
	if !data {
		return nil
	}
	return in.awaitGone(ctx, client.Ref{Kind: "PersistentVolumeClaim"})
}

// holdsData reports whether Uninstall keeps an object unless it deletes data.
func (in *Installation) holdsData(r client.Ref) bool {
	own := r.Namespace == in.Namespace
	return r.Kind == "PersistentVolumeClaim" || r.Kind == "RoleBinding" && !own || own && (r.Kind == "ConfigMap" || r.Kind == "Service" && r.Name != render.Name)
}

// CheckInstalled returns ErrNotFound unless Uninstall has anything to do.
func (in *Installation) CheckInstalled(ctx context.Context) error {
	for _, kind := range []string{"ConfigMap", "Service", "PersistentVolumeClaim", "RoleBinding"} {
		if all, err := client.List[client.Metadata](ctx, in.Client, client.Ref{Kind: kind}, render.OwnerLabel+"="+in.Namespace); err != nil || len(all) > 0 {
			return err
		}
	}
	return in.notInstalled()
}

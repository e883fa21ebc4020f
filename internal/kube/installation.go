package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Installation is Holdfast in one namespace, as a user's kubeconfig reaches it.
type Installation struct {
	Client    *client.Client
	Namespace string

	mu     sync.Mutex
	member string // the pod that last accepted a connection
}

func (in *Installation) ref(kind, name string) client.Ref {
	return client.Ref{Kind: kind, Namespace: in.Namespace, Name: name}
}

func (in *Installation) notInstalled() error {
	return holdfast.Errorf(holdfast.ErrNotFound, "Holdfast is not installed in namespace %s of Kubernetes context %s", in.Namespace, in.Client.Context)
}

// Settings returns what the last install applied, or ErrNotFound.
func (in *Installation) Settings(ctx context.Context) (s render.Settings, _ error) {
	stored, err := client.Get[corev1.ConfigMap](ctx, in.Client, in.ref("ConfigMap", render.Name))
	if errors.Is(err, holdfast.ErrNotFound) || err == nil && stored.Labels[render.OwnerLabel] != in.Namespace {
		return s, in.notInstalled()
	}
	if err == nil {
		err = json.Unmarshal([]byte(stored.Data[render.SettingsKey]), &s)
	}
	return s, err
}

// Grant creates an app's namespace, and lets the members run the app there. They cannot give themselves that right. A user who may
// not do this can still deploy an app whose namespace an admin has prepared.
func (in *Installation) Grant(ctx context.Context, app string) error {
	s, namespace := render.Settings{Namespace: in.Namespace}, render.Label(app)
	if err := s.CheckNamespace(app); err != nil {
		return err
	}
	binding := s.Grant(namespace)
	old, err := client.Get[rbacv1.RoleBinding](ctx, in.Client, client.RefOf(binding))
	switch {
	case errors.Is(err, holdfast.ErrForbidden), err == nil && old.RoleRef == binding.RoleRef:
		return nil
	case err == nil:
		return holdfast.Errorf(holdfast.ErrConflict, "%s is not this installation's, so another may use the namespace: choose another name with --app", client.RefOf(binding))
	case !errors.Is(err, holdfast.ErrNotFound):
		return err
	}
	grant := fmt.Sprintf("kubectl create rolebinding %s -n %s --clusterrole %s --serviceaccount %s:%[1]s", render.Name, namespace, binding.RoleRef.Name, in.Namespace)
	existing, err := client.Get[client.Metadata](ctx, in.Client, client.Ref{Kind: "Namespace", Name: namespace})
	switch {
	case errors.Is(err, holdfast.ErrNotFound):
		err = in.Client.Create(ctx, s.NewNamespace(namespace), false)
	case err == nil && existing.Labels[render.OwnerLabel] != in.Namespace:
		return holdfast.Errorf(holdfast.ErrConflict, "namespace %s exists, and Holdfast did not create it: choose another name with --app,\n"+
			"or give Holdfast and its users full rights over the pods, secrets and claims there:\n  %s", namespace, grant)
	}
	if err == nil {
		err = in.Client.Create(ctx, binding, false)
	}
	if errors.Is(err, holdfast.ErrForbidden) {
		return fmt.Errorf("%w\nIf you lack the right, ask an admin to run:\n  kubectl create namespace %s\n  %s", err, namespace, grant)
	}
	return err
}

func (in *Installation) memberPods(ctx context.Context) ([]*corev1.Pod, error) {
	return client.List[corev1.Pod](ctx, in.Client, in.ref("Pod", ""), render.OwnerLabel+","+render.NameLabel+"="+render.Name)
}

func isReady(p *corev1.Pod) bool {
	return p.DeletionTimestamp == nil && p.Labels[render.ServingLabel] == "true" && slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// dialTimeout limits the attempt at one member, whose node may have died unnoticed.
const dialTimeout = 5 * time.Second

// Dial connects to the cluster port of any member, through the API server. handshake secures the connection, and closes it if
// that fails.
func (in *Installation) Dial(ctx context.Context, handshake func(context.Context, net.Conn) (net.Conn, error)) (conn net.Conn, failed error) {
	try := func(pod string) bool {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		raw, err := in.Client.Forward(ctx, in.Namespace, pod, render.ClusterPort)
		if err == nil {
			conn, err = handshake(ctx, raw)
		}
		if failed = cmp.Or(failed, err); err == nil {
			in.mu.Lock()
			defer in.mu.Unlock()
			in.member = pod
		}
		return err == nil
	}
	in.mu.Lock()
	last := in.member // an image is known by name only to the member that received it
	in.mu.Unlock()
	if last != "" && try(last) {
		return conn, nil
	}
	pods, err := in.memberPods(ctx)
	if err != nil {
		return nil, err
	}
	for _, ready := range []bool{true, false} {
		for _, p := range pods {
			if isReady(p) == ready && p.Status.PodIP != "" && try(p.Name) {
				return conn, nil
			}
		}
	}
	return nil, cmp.Or(failed, holdfast.Errorf(holdfast.ErrUnavailable, "no pod of Holdfast runs in namespace %[1]s of Kubernetes context %[2]s: see kubectl get pods -n %[1]s; if there are none, run holdfast kube install", in.Namespace, in.Client.Context))
}

// Package client is Holdfast's access to a Kubernetes API server. It wraps the small parts of client-go, and knows only the kinds
// in its table, so it needs no discovery.
//
// Errors have a kind of package holdfast where one fits. It may import only package holdfast, package render and libraries.
package client

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"strings"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/klog/v2"

	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// groups has the API group of each kind that Holdfast uses. All are at version v1.
var groups = map[string]string{
	"Namespace": "", "Node": "", "Pod": "", "Service": "", "Secret": "", "ConfigMap": "", "PersistentVolumeClaim": "", "ServiceAccount": "",
	"Deployment": "apps", "StatefulSet": "apps", "DaemonSet": "apps", "Job": "batch", "PodDisruptionBudget": "policy",
	"NetworkPolicy": "networking.k8s.io", "StorageClass": "storage.k8s.io", "RuntimeClass": "node.k8s.io",
	"Role": rbac, "RoleBinding": rbac, "ClusterRole": rbac, "ClusterRoleBinding": rbac,
}

const rbac = "rbac.authorization.k8s.io"

// Ref names an object or, without a name, all objects of a kind. Namespace is "" for a cluster-wide kind.
type Ref struct{ Kind, Namespace, Name string }

// RefOf returns the Ref of o.
func RefOf(o render.Object) Ref {
	return Ref{o.GetObjectKind().GroupVersionKind().Kind, o.GetNamespace(), o.GetName()}
}

func (r Ref) String() string {
	return r.Kind + " " + strings.Trim(r.Namespace+"/"+r.Name, "/")
}

// Client is safe for concurrent use.
type Client struct {
	// Context is the name of the kubeconfig's context that is used, and File that kubeconfig's absolute path, if it is one file.
	Context, File string

	config  *rest.Config
	http    *http.Client
	objects dynamic.Interface
}

// Open returns a client for a context of a kubeconfig file. Empty arguments select what kubectl would.
func Open(kubeconfig, context string) (*Client, error) {
	klog.SetLogger(logr.Discard()) // errors are returned
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	all, err := rules.Load()
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "read the kubeconfig: %w", err)
	}
	if context == "" {
		context = all.CurrentContext
	}
	if context == "" {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "no Kubernetes cluster is selected: set KUBECONFIG, or use --kubeconfig and --kube-context")
	}
	config, err := clientcmd.NewNonInteractiveClientConfig(*all, context, &clientcmd.ConfigOverrides{}, rules).ClientConfig()
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "read the kubeconfig: %w", err)
	}
	c, err := newClient(config)
	c.Context = context
	if len(rules.GetLoadingPrecedence()) == 1 || kubeconfig != "" { // a list of files may spread a context over several
		c.File, _ = filepath.Abs(all.Contexts[context].LocationOfOrigin)
	}
	return c, err
}

// InCluster returns a client with the credentials of this process's pod.
func InCluster() (*Client, error) {
	config, err := rest.InClusterConfig()
	if err != nil {
		return nil, err
	}
	return newClient(config)
}

func newClient(config *rest.Config) (c *Client, err error) {
	config.QPS, config.UserAgent = -1, render.Name // the server's priority and fairness limits requests
	config.WarningHandler = rest.NoWarnings{}
	c = &Client{config: config}
	if c.http, err = rest.HTTPClientFor(config); err == nil {
		c.objects, err = dynamic.NewForConfigAndClient(config, c.http)
	}
	return c, err
}

func (c *Client) resource(r Ref) dynamic.ResourceInterface {
	plural := strings.NewReplacer("policys", "policies", "classs", "classes").Replace(strings.ToLower(r.Kind) + "s")
	return c.objects.Resource(schema.GroupVersionResource{Group: groups[r.Kind], Version: "v1", Resource: plural}).Namespace(r.Namespace)
}

// classify gives an error of client-go its kind.
func classify(err error) error {
	kind := holdfast.ErrUnavailable
	switch {
	case err == nil || errors.Is(err, context.Canceled):
		return err
	case apierrors.IsNotFound(err):
		kind = holdfast.ErrNotFound
	case apierrors.IsForbidden(err), apierrors.IsUnauthorized(err):
		kind = holdfast.ErrForbidden
	case apierrors.IsInvalid(err), apierrors.IsBadRequest(err), apierrors.IsRequestEntityTooLargeError(err):
		kind = holdfast.ErrInvalid
	case apierrors.IsConflict(err), apierrors.IsAlreadyExists(err):
		kind = holdfast.ErrConflict
	}
	return holdfast.Errorf(kind, "Kubernetes: %w", err)
}

func decode[T any](u *unstructured.Unstructured, err error) (*T, error) {
	if err != nil {
		return nil, classify(err)
	}
	typed := new(T)
	return typed, runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, typed)
}

// Metadata is any object without its spec and status.
type Metadata = metav1.PartialObjectMetadata

// Get reads an object as a T, which is its API type or Metadata.
func Get[T any](ctx context.Context, c *Client, r Ref) (*T, error) {
	return decode[T](c.resource(r).Get(ctx, r.Name, metav1.GetOptions{}))
}

// List reads the objects that match a label selector. An empty r.Namespace means all namespaces.
func List[T any](ctx context.Context, c *Client, r Ref, selector string) (all []*T, _ error) {
	list, err := c.resource(r).List(ctx, metav1.ListOptions{LabelSelector: selector})
	if err != nil {
		return nil, classify(err)
	}
	for i := range list.Items {
		typed, err := decode[T](&list.Items[i], nil)
		if err != nil {
			return nil, err
		}
		all = append(all, typed)
	}
	return all, nil
}

// DigestAnnotation holds the Digest of what Apply was given.
const DigestAnnotation = "holdfast.digest"

// Digest identifies the content of o.
func Digest(o render.Object) string {
	text, _ := json.Marshal(o) // it is plain data
	return fmt.Sprintf("%.8x", sha256.Sum256(text))
}

// Apply creates or updates o with server-side apply, as the field manager. It returns ErrConflict, and changes nothing, if the
// object exists without o's render.OwnerLabel.
func (c *Client) Apply(ctx context.Context, manager string, o render.Object) error {
	r := RefOf(o)
	switch old, err := Get[Metadata](ctx, c, r); {
	case errors.Is(err, holdfast.ErrNotFound):
	case err != nil:
		return err
	case old.Labels[render.OwnerLabel] != o.GetLabels()[render.OwnerLabel]:
		return holdfast.Errorf(holdfast.ErrConflict, "%s exists, and Holdfast did not create it: delete it, or use another name", r)
	case old.DeletionTimestamp != nil:
		return holdfast.Errorf(holdfast.ErrUnavailable, "%s is still being deleted", r)
	}
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o)
	if err != nil {
		return err
	}
	delete(fields, "status")
	u, annotations := &unstructured.Unstructured{Object: fields}, map[string]string{DigestAnnotation: Digest(o)}
	maps.Copy(annotations, o.GetAnnotations())
	u.SetAnnotations(annotations)
	_, err = c.resource(r).Apply(ctx, r.Name, u, metav1.ApplyOptions{FieldManager: manager, Force: true})
	return classify(err)
}

// Create creates o, or returns ErrConflict if it exists. With dryRun it only asks whether the server would admit o.
func (c *Client) Create(ctx context.Context, o render.Object, dryRun bool) error {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o)
	if err != nil {
		return err
	}
	options := metav1.CreateOptions{FieldManager: render.Name}
	if dryRun {
		options.DryRun = []string{metav1.DryRunAll}
	}
	_, err = c.resource(RefOf(o)).Create(ctx, &unstructured.Unstructured{Object: fields}, options)
	return classify(err)
}

// Fields is a JSON object.
type Fields = map[string]any

// Patch sends a strategic merge patch. A missing object is not an error.
func (c *Client) Patch(ctx context.Context, r Ref, patch Fields, subresources ...string) error {
	text, err := json.Marshal(patch)
	if err == nil {
		_, err = c.resource(r).Patch(ctx, r.Name, types.StrategicMergePatchType, text, metav1.PatchOptions{FieldManager: render.Name}, subresources...)
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return classify(err)
}

// Delete deletes the object with the given UID, and in the background what it owns. grace, in seconds, is for pods; nil uses the
// pod's own. An object that is gone, or has been replaced, is not an error.
func (c *Client) Delete(ctx context.Context, r Ref, uid string, grace *int64) error {
	err := c.resource(r).Delete(ctx, r.Name, metav1.DeleteOptions{
		GracePeriodSeconds: grace, PropagationPolicy: new(metav1.DeletePropagationBackground), Preconditions: metav1.NewUIDPreconditions(uid),
	})
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil
	}
	return classify(err)
}

// CheckStorageClass returns ErrNotFound unless the named storage class exists or, if name is nil, the cluster has a default.
func (c *Client) CheckStorageClass(ctx context.Context, name *string) error {
	classes, err := List[Metadata](ctx, c, Ref{Kind: "StorageClass"}, "")
	if err != nil {
		return err
	}
	var names []string
	for _, class := range classes {
		if name != nil && class.Name == *name || name == nil && class.Annotations["storageclass.kubernetes.io/is-default-class"] == "true" {
			return nil
		}
		names = append(names, class.Name)
	}
	missing := "default StorageClass"
	if name != nil {
		missing = "StorageClass " + *name
	}
	if len(names) == 0 {
		return holdfast.Errorf(holdfast.ErrNotFound, "the cluster has no %s for volumes: install a storage provisioner", missing)
	}
	return holdfast.Errorf(holdfast.ErrNotFound, "the cluster has no %s for volumes: choose one of %s with holdfast kube install --storage-class", missing, strings.Join(names, ", "))
}

// Admits returns ErrForbidden if a quota or an admission policy refuses the pods of a template. Their controller would only
// record an event.
func (c *Client) Admits(ctx context.Context, namespace string, template corev1.PodTemplateSpec) error {
	pod := &corev1.Pod{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}, ObjectMeta: template.ObjectMeta, Spec: template.Spec}
	pod.Namespace, pod.Name = namespace, "holdfast-dry-run"
	err := c.Create(ctx, pod, true)
	if _, why, refused := strings.Cut(fmt.Sprint(err), "is forbidden: "); refused {
		return holdfast.Errorf(holdfast.ErrForbidden, "Kubernetes refuses its pod: %s", why)
	}
	return err
}

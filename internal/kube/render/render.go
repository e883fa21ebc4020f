// Package render translates an app into Kubernetes objects. It is pure: the same input gives the same objects, in an order in
// which they can be applied.
//
// Each setting of a service is translated, or reported as a Finding.
//
// Render gives an export. Shared and Workload give the objects of the engine, in which Holdfast runs the app; Install gives
// Holdfast's own.
//
// It may import package holdfast, internal/database, internal/plan/place and Kubernetes' API types.
package render

import (
	"cmp"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Input is an app, and what it refers to outside its Compose file.
type Input struct {
	Options
	App holdfast.Deployment
	// Images is keyed by the references in App. An image that is missing keeps its reference, and has an unknown configuration.
	Images map[string]Image
	// Project holds the content of the bind mount sources that are in the project, by source. Others are paths on the nodes.
	Project map[string]Tree
	// Engine is the installation that runs the objects; nil for an export, which needs no Holdfast.
	Engine *Settings
}

// Options describes the Kubernetes cluster.
type Options struct {
	Namespace          string            // an existing one; "" creates one that is named after the app
	Gateway            string            // [NAMESPACE/]NAME of the Gateway that routes attach to
	StorageClass       string            // "" is the cluster's default
	ReplicatedClass    string            // the storage class of replicated volumes; if "", they are refused
	SharedStorageClass string            // a ReadWriteMany class; if "", pods that share a volume run on one node
	VolumeSize         resource.Quantity // of each claim
	PullSecret         string            // name of an existing image pull secret
	VMRuntimeClass     string            // runs the services with isolation vm; "" is DefaultVMRuntimeClass
	BusyBoxImage       string            // has a statically linked /bin/busybox
	KubectlImage       string            // has kubectl as its entrypoint
}

// DefaultVMRuntimeClass is the RuntimeClass of Kata Containers.
const DefaultVMRuntimeClass = "kata"

// Default images of init containers.
const (
	DefaultBusyBoxImage = "busybox:1.37-musl"
	DefaultKubectlImage = "registry.k8s.io/kubectl:v1.34.3"
)

// Image is what the translation needs of an image.
type Image struct {
	Ref           string // under which the cluster finds it
	Config        v1.Config
	Health        holdfast.Health // from its HEALTHCHECK
	Passwd, Group []byte          // its /etc/passwd and /etc/group; needed only if NamesUsers
}

// Tree is the content of a file or directory.
type Tree struct {
	Files []File // sorted by path; a single file has the path ""
	// Problem says why Files is incomplete, such as its size; "" if it is complete.
	Problem string
}

// File is a regular file of a Tree.
type File struct {
	Path string // slash-separated
	Mode fs.FileMode
	Data []byte
}

// MaxTreeBytes is the most that a ConfigMap or Secret holds.
const MaxTreeBytes = 1 << 20

// Severity grades a Finding.
type Severity int

// Severities.
const (
	// Note is a difference that most apps tolerate.
	Note Severity = iota
	// Unsupported is a setting that the objects lack. They are valid, and grant no access that the setting would have denied.
	Unsupported
	// Invalid means that the objects must not be used.
	Invalid
)

// Finding is a setting that Kubernetes cannot express exactly.
type Finding struct {
	Severity Severity
	Service  string
	Key      string // dot-separated Compose key below the service; "" for the service itself
	Item     string // text of the list item that is meant, or ""
	Message  string // what differs, and what to do
	// NeedsImage means that the finding rests on the image's files, so that it is void if the image was not in Input.Images.
	NeedsImage bool
}

// Object is a Kubernetes object whose kind and API version are set.
type Object interface {
	runtime.Object
	metav1.Object
}

// Render returns the objects of an app, and what they leave out.
func Render(in Input) ([]Object, []Finding) {
	a := newApp(in)
	if a.Namespace == "" {
		a.objects = append(a.objects, &corev1.Namespace{TypeMeta: kind("v1", "Namespace"), ObjectMeta: metav1.ObjectMeta{Name: a.namespace, Labels: a.labels()}})
	}
	a.networkPolicies()
	a.claims()
	for _, s := range a.ordered {
		s.render()
	}
	return a.objects, a.findings
}

func newApp(in Input) *app {
	a := &app{Input: in, services: map[string]*service{}, owners: map[string]string{}}
	a.namespace = cmp.Or(in.Namespace, Label(in.App.Name))
	for i := range in.App.Services {
		if s := a.newService(&in.App.Services[i]); s != nil {
			a.services[s.Name], a.ordered = s, append(a.ordered, s)
		}
	}
	for _, s := range a.ordered {
		s.completes = s.meantToExit()
	}
	return a
}

// app is the state of one Render.
type app struct {
	Input
	namespace string
	services  map[string]*service
	ordered   []*service        // by name
	colocated map[string]string // by service: its group of services that must share a node for their volumes
	shared    map[string]bool   // names of the volumes that several pods mount

	objects  []Object
	owners   map[string]string // by kind and name of an object: the service that it is for
	findings []Finding
}

// service is the state of one service's translation.
type service struct {
	*app
	*holdfast.Spec
	name      string // of its objects
	image     Image
	completes bool // it runs as a Job
	pinned    bool // to one node
	pod       corev1.PodSpec
	main      corev1.Container
	workload  string   // as kubectl names it, such as deployment/web; "" until it is rendered
	instance  Instance // with an Engine: whose pod this is

	jobRole *rbacv1.Role // of a Job that waits for dependencies
}

func (a *app) newService(spec *holdfast.Spec) *service {
	s := &service{app: a, Spec: spec, name: ContainerName(spec.Name), image: a.imageOf(spec.Image)}
	if spec.Static != nil {
		s.unsupported("x-holdfast.static", "static sites are not served on Kubernetes, so the service is left out: copy the files into a web server's image")
		return nil
	}
	return s
}

func (a *app) imageOf(ref string) Image {
	image := a.Images[ref]
	image.Ref = cmp.Or(image.Ref, ref)
	return image
}

// render adds the service's objects, after those of the services that it waits for.
func (s *service) render() {
	if s.workload != "" {
		return
	}
	for _, d := range s.DependsOn {
		if other := s.services[d.Service]; other != nil {
			other.render() // the loader refuses cycles
		}
	}
	s.checkLimits()
	s.addServices()
	s.buildPod()
	s.addWorkload()
	s.addRoutes()
}

func kind(apiVersion, name string) metav1.TypeMeta {
	return metav1.TypeMeta{APIVersion: apiVersion, Kind: name}
}

// Labels.
const (
	// NameLabel is the name of a service, and of the main container of its pods.
	NameLabel = "app.kubernetes.io/name"
	appLabel  = "app.kubernetes.io/part-of"
)

func (a *app) labels() map[string]string {
	labels := map[string]string{appLabel: Label(a.App.Name)}
	if a.Engine != nil { // its selectors must match no one else's pods
		labels[OwnerLabel] = a.Engine.Namespace
	}
	return labels
}

func (a *app) meta(name string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Name: name, Namespace: a.namespace, Labels: a.labels()}
}

// labels returns the labels that select the service's pods.
func (s *service) labels() map[string]string {
	labels := s.app.labels()
	labels[NameLabel] = s.name
	return labels
}

func (s *service) selector() *metav1.LabelSelector {
	return &metav1.LabelSelector{MatchLabels: s.labels()}
}

func (s *service) meta(name string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Name: name, Namespace: s.namespace, Labels: s.labels()}
}

func objectID(o Object) string { return o.GetObjectKind().GroupVersionKind().Kind + " " + o.GetName() }

// add adds an object, whose name must be free.
func (s *service) add(o Object) {
	id := objectID(o)
	if other, taken := s.owners[id]; taken {
		s.report(Invalid, "", "", "%s is also needed for %s: rename a service or an alias", id, other)
	}
	s.owners[id], s.objects = s.Name, append(s.objects, o)
}

// addShared adds an object whose name determines its content, unless it has been added.
func (s *service) addShared(o Object) {
	if _, added := s.owners[objectID(o)]; !added {
		s.add(o)
	}
}

func (s *service) report(severity Severity, key, item, format string, args ...any) {
	s.addFinding(Finding{Severity: severity, Service: s.Name, Key: key, Item: item, Message: fmt.Sprintf(format, args...)})
}

func (s *service) addFinding(f Finding) {
	if !slices.Contains(s.findings, f) {
		s.findings = append(s.findings, f)
	}
}

func (s *service) note(key, format string, args ...any) { s.report(Note, key, "", format, args...) }

func (s *service) unsupported(key, format string, args ...any) {
	s.report(Unsupported, key, "", format, args...)
}

// escape protects text from Kubernetes' expansion of $(NAME) in commands and variables, which also turns $$ into $.
func escape(text string) string {
	if strings.Contains(text, "$(") || strings.Contains(text, "$$") {
		return strings.ReplaceAll(text, "$", "$$")
	}
	return text
}

func escapeAll(words []string) (escaped []string) {
	for _, word := range words {
		escaped = append(escaped, escape(word))
	}
	return escaped
}

package mirror

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/holdfast/holdfast/internal/kube/render"
)

func TestSummarizeReadsWhatTheKubeletReports(t *testing.T) {
	for status, want := range map[string]Pod{
		`{podIP: 10.0.0.1, containerStatuses: [{name: sidecar}, {name: web, ready: true, restartCount: 1, state: {running: {}}, lastState: {terminated: {exitCode: 3}}}]}`: {
			IP: netip.MustParseAddr("10.0.0.1"), Ready: true, Restarts: 1, LastExit: &Exit{Code: 3},
		},
		`{containerStatuses: [{name: sidecar, ready: true, state: {terminated: {exitCode: 1}}}]}`: {},
		`{containerStatuses: [{name: web, state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 137, reason: OOMKilled}}}]}`: {
			Exit: &Exit{Code: 137, OOM: true}, LastExit: &Exit{Code: 137, OOM: true},
		},
		`{phase: Failed, containerStatuses: [{name: web, state: {terminated: {exitCode: 128, reason: StartError, message: "no such\n  file"}}}]}`: {
			Finished: true, Exit: &Exit{Code: 128, Message: "no such file"},
		},
		`{phase: Failed, reason: Evicted, message: low on memory}`: {Finished: true, Evicted: "low on memory"},
		`{conditions: [{type: PodScheduled, status: "False", message: "3 Insufficient cpu. preemption: not helpful"}]}`: {
			Unschedulable: true, Waiting: "its pod cannot be scheduled: 3 Insufficient cpu.",
		},
		`{containerStatuses: [{name: web, state: {waiting: {reason: ContainerCreating}}}]}`: {},
		`{containerStatuses: [{name: web, state: {waiting: {reason: ErrImagePull, message: denied}}}]}`: {
			Stuck: true, Waiting: "its node cannot pull an image: denied",
		},
		`{initContainerStatuses: [{name: copy, lastState: {terminated: {exitCode: 2}}}]}`: {
			FailedInit: "copy", Waiting: "init container copy: exited with code 2",
		},
		// An init container has not failed if it succeeded later, or if a reboot interrupted it.
		`{initContainerStatuses: [{name: copy, ready: true, lastState: {terminated: {exitCode: 2}}}]}`:       {},
		`{initContainerStatuses: [{name: copy, lastState: {terminated: {exitCode: 255, reason: Unknown}}}]}`: {},
	} {
		var pod corev1.Pod
		if err := yaml.UnmarshalStrict([]byte(status), &pod.Status); err != nil {
			t.Fatal(err)
		}
		pod.Labels, want.Service = map[string]string{render.NameLabel: "web"}, "web"
		if diff := cmp.Diff(&want, Summarize(&pod), cmpopts.EquateComparable(netip.Addr{})); diff != "" {
			t.Errorf("%s: %s", status, diff)
		}
	}
}

// The engine deletes the Secrets and ConfigMaps that Uses does not return.
func TestUses(t *testing.T) {
	var pod corev1.PodSpec
	err := yaml.UnmarshalStrict([]byte(`
volumes: [{secret: {secretName: key}}, {configMap: {name: files}}, {emptyDir: {}}]
containers: [{env: [{value: a}, {valueFrom: {fieldRef: {}}}, {valueFrom: {secretKeyRef: {name: sessions}}}]}]
`), &pod)
	if got := Uses(&pod); err != nil || !slices.Equal(got, []string{"Secret/key", "ConfigMap/files", "Secret/sessions"}) {
		t.Errorf("got %q, %v", got, err)
	}
}

package plan

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Digest returns "sha256:<hex>" of spec. Equal specs have equal digests. It excludes fields that do
// not change what runs: KindReason, Replicas, Scale, a fleet's size, and those derived from the image or the
// aliases.
func Digest(spec holdfast.Spec) string {
	spec.KindReason, spec.ImageVolumes, spec.Architectures, spec.ContainerName = "", nil, nil, ""
	if spec.Isolation == holdfast.IsolationContainer {
		spec.Isolation = ""
	}
	scaleAs(&spec, &holdfast.Spec{Fleet: new(holdfast.Fleet)})
	data, err := json.Marshal(spec) // struct fields in order, map keys sorted
	if err != nil {
		panic("plan: marshal Spec: " + err.Error())
	}
	return digestOf(data)
}

func digestOf(data []byte) string {
	sum := sha256.Sum256(data)
	return "sha256:" + hex.EncodeToString(sum[:])
}

package render

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
)

const (
	maxLabel = 63
	// maxWorkloadName leaves room for the suffixes that Kubernetes and this package append.
	maxWorkloadName = 43
)

var notInLabel = regexp.MustCompile(`[^a-z0-9]`)

// dnsLabel returns name as a DNS label of at most limit bytes that starts with a letter.
func dnsLabel(name string, limit int) string {
	label := strings.Trim(notInLabel.ReplaceAllString(strings.ToLower(name), "-"), "-")
	if label == "" || label[0] < 'a' {
		label = strings.TrimSuffix("x-"+label, "-")
	}
	if len(label) > limit {
		label = label[:limit-1-hashLength] + "-" + hash(name)
	}
	return label
}

// Label returns name as a DNS label.
func Label(name string) string { return dnsLabel(name, maxLabel) }

// isServiceName reports whether DNS can resolve name to a Service.
func isServiceName(name string) bool { return dnsLabel(name, maxLabel) == strings.ToLower(name) }

// uniqueLabel is like dnsLabel, but gives different labels for different names.
func uniqueLabel(name string) string {
	if label := dnsLabel(name, maxWorkloadName); label == name {
		return label
	}
	return versioned(name, name)
}

// versioned returns a name that changes with content.
func versioned(name string, content any) string {
	return dnsLabel(name, maxWorkloadName) + "-" + hash(content)
}

const hashLength = 8

func hash(content any) string {
	text, err := json.Marshal(content)
	if err != nil {
		panic(err) // it is plain data
	}
	return fmt.Sprintf("%x", sha256.Sum256(text))[:hashLength]
}

package server

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// publicText matches the paths of the text fields that a diff shows. All others are hidden, also those that Spec gains later:
// passwords turn up in commands, labels, headers and URLs.
var publicText = regexp.MustCompile(`^(kind|kindReason|mode|image|pullPolicy|runtime|isolation|networkMode|hostname|containerName|endpointMode|` +
	`(architectures|resources|security|mounts|networks|ports|expose|dependsOn|restart|update|rollback|placement|triggers|drain)(\..*)?|` +
	`process\.(user|workingDir|stopSignal|stopGrace)|files\.\d+\.(name|target)|routes\.\d+\.(host|pathPrefix)|` +
	`health\.\w+\.(interval|timeout|startPeriod)|sessions\.(mode|ttl)|database\.(engine|durability|version)|scale\.(window|down|idle))$`)

// diffSpecs returns the fields that differ, sorted by path.
func diffSpecs(from, to *holdfast.Spec) (diffs []api.FieldDiff) {
	before, after := flattenSpec(from), flattenSpec(to)
	either := maps.Clone(before)
	maps.Copy(either, after)
	for _, path := range slices.Sorted(maps.Keys(either)) {
		if before[path] != after[path] {
			diffs = append(diffs, api.FieldDiff{Path: path, From: showField(path, before[path]), To: showField(path, after[path])})
		}
	}
	return diffs
}

func showField(path string, value any) string {
	if value == nil {
		return ""
	}
	if _, text := value.(string); text && !publicText.MatchString(path) {
		return hiddenValue
	}
	return fmt.Sprint(value)
}

// flattenSpec returns the scalars of a spec's JSON by dotted path. Environment variables are keyed by name.
func flattenSpec(spec *holdfast.Spec) map[string]any {
	fields := map[string]any{}
	var walk func(path string, v any)
	walk = func(path string, v any) {
		switch v := v.(type) {
		case map[string]any:
			for key, child := range v {
				walk(path+"."+key, child)
			}
		case []any:
			for i, child := range v {
				key := strconv.Itoa(i)
				if entry, _ := child.(string); path == ".process.env" {
					key, _, _ = strings.Cut(entry, "=")
				}
				walk(path+"."+key, child)
			}
		default:
			fields[strings.TrimPrefix(path, ".")] = v
		}
	}
	var tree any
	text, _ := json.Marshal(spec) // it was read from JSON
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	_ = decoder.Decode(&tree)
	walk("", tree)
	return fields
}

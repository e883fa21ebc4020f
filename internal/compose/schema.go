package compose

import (
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/compose-spec/compose-go/v2/schema"
)

// schemaNode is a node of the JSON schema that compose-go embeds.
type schemaNode map[string]any

// composeSchema parses that schema once.
var composeSchema = sync.OnceValue(func() schemaNode {
	var root schemaNode
	if err := json.Unmarshal([]byte(schema.Schema), &root); err != nil {
		panic("compose: the embedded schema is not JSON: " + err.Error())
	}
	return root
})

// def resolves a node's $ref.
func (s schemaNode) def() schemaNode {
	ref, ok := s["$ref"].(string)
	if !ok {
		return s
	}
	defs, _ := composeSchema()["$defs"].(map[string]any)
	d, _ := defs[strings.TrimPrefix(ref, "#/$defs/")].(map[string]any)
	return schemaNode(d).def()
}

// sub returns the subschemas listed under a keyword.
func (s schemaNode) sub(keyword string) []schemaNode {
	list, _ := s[keyword].([]any)
	var out []schemaNode
	for _, v := range list {
		if m, ok := v.(map[string]any); ok {
			out = append(out, schemaNode(m).def())
		}
	}
	return out
}

// properties returns the properties of s, including those from allOf.
func (s schemaNode) properties() map[string]schemaNode {
	out := map[string]schemaNode{}
	for _, part := range s.sub("allOf") {
		maps.Copy(out, part.properties())
	}
	props, _ := s["properties"].(map[string]any)
	for k, v := range props {
		if m, ok := v.(map[string]any); ok {
			out[k] = m
		}
	}
	return out
}

// keyed returns the schema for user-defined keys, and the pattern that they must match.
func (s schemaNode) keyed() (schemaNode, *regexp.Regexp) {
	patterns, _ := s["patternProperties"].(map[string]any)
	for pattern, v := range patterns {
		if m, ok := v.(map[string]any); ok && pattern != "^x-" {
			return m, regexp.MustCompile(pattern)
		}
	}
	if m, ok := s["additionalProperties"].(map[string]any); ok {
		return m, regexp.MustCompile("")
	}
	return nil, nil
}

// closed reports whether s forbids additional keys.
func (s schemaNode) closed() bool {
	return s["additionalProperties"] == false || s["unevaluatedProperties"] == false
}

// types are the JSON types that s allows; none means all.
func (s schemaNode) types() []string {
	switch t := s["type"].(type) {
	case string:
		return []string{t}
	case []any:
		var out []string
		for _, v := range t {
			if w, ok := v.(string); ok {
				out = append(out, w)
			}
		}
		return out
	}
	for _, keyword := range []string{"oneOf", "anyOf", "allOf"} {
		var out []string
		for _, alt := range s.sub(keyword) {
			out = append(out, alt.types()...)
		}
		if len(out) > 0 {
			slices.Sort(out)
			return slices.Compact(out)
		}
	}
	return nil
}

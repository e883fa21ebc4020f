package compose

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"go.yaml.in/yaml/v4"
)

// resolved is the output of `holdfast config --explain`: the app as it will be deployed, without
// the content of secrets and configs.
type resolved struct {
	Name     string                      `json:"name"`
	Services map[string]resolvedService  `json:"services"`
	Networks map[string]holdfast.Network `json:"networks,omitempty"`
	Volumes  map[string]holdfast.Volume  `json:"volumes,omitempty"`
	Files    []resolvedFile              `json:"files,omitempty"`
	Notes    []Note                      `json:"notes,omitempty"`
}

type resolvedService struct {
	holdfast.Spec
	Source *holdfast.ImageSource `json:"source,omitempty"`
}

type resolvedFile struct {
	Name   string `json:"name"`
	Secret bool   `json:"secret,omitempty"`
	Digest string `json:"digest"`
	Bytes  int    `json:"bytes"`
}

func resolve(p *Project) resolved {
	d := p.Deployment
	out := resolved{
		Name: d.Name, Networks: d.Networks, Volumes: d.Volumes, Notes: p.Notes, Services: map[string]resolvedService{},
	}
	for _, spec := range d.Services {
		s := resolvedService{Spec: spec}
		if source, ok := p.Sources[spec.Name]; ok {
			s.Source = &source
		}
		out.Services[spec.Name] = s
	}
	for _, f := range d.Files {
		out.Files = append(out.Files, resolvedFile{Name: f.Name, Secret: f.Secret, Digest: f.Digest, Bytes: len(f.Data)})
	}
	return out
}

// ResolvedJSON renders the loaded app as JSON, without the content of secrets and configs.
func ResolvedJSON(p *Project) ([]byte, error) {
	out, err := json.MarshalIndent(resolve(p), "", "  ")
	if err != nil {
		return nil, fmt.Errorf("render app %s: %w", p.Name, err)
	}
	return append(out, '\n'), nil
}

// Resolved renders the loaded app as YAML, without the content of secrets and configs. Comments
// mark the defaults and explain each service's kind.
func Resolved(p *Project) ([]byte, error) {
	r := resolve(p)
	r.Notes = nil
	data, err := json.Marshal(r)
	if err != nil {
		return nil, fmt.Errorf("render app %s: %w", p.Name, err)
	}
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.UseNumber()
	root, err := jsonNode(dec)
	if err != nil {
		return nil, fmt.Errorf("render app %s: %w", p.Name, err)
	}
	dropEmpty(root)
	for name, service := range pairs(child(root, "services")) {
		p.comment(name.Value, service)
	}
	var out bytes.Buffer
	for _, n := range p.Notes {
		fmt.Fprintf(&out, "# %s\n", strings.ReplaceAll(n.String(), "\n", " "))
	}
	enc := yaml.NewEncoder(&out)
	enc.SetIndent(2)
	if err := enc.Encode(root); err != nil {
		return nil, fmt.Errorf("render app %s: %w", p.Name, err)
	}
	return out.Bytes(), enc.Close()
}

// comment marks the defaults of a service, and folds the reason for its kind into a comment.
func (p *Project) comment(name string, service *yaml.Node) {
	drop(service, "name")
	if why := child(service, "kindReason"); why != nil {
		if kind := child(service, "kind"); kind != nil {
			kind.LineComment = "# " + why.Value
		}
		drop(service, "kindReason")
	}
	if health := child(service, "health"); health != nil {
		trimImageCheck(health)
		if len(health.Content) == 0 {
			drop(service, "health")
		}
	}
	for _, path := range p.defaulted[name] {
		for _, full := range defaultPaths(path) {
			node := child(service, strings.Split(full, ".")...)
			if node != nil && node.Kind == yaml.ScalarNode && node.LineComment == "" {
				node.LineComment = "# default"
			}
		}
	}
}

// trimImageCheck removes the unset fields from probes that only adjust the image's health check.
func trimImageCheck(health *yaml.Node) {
	for _, name := range []string{"readiness", "liveness"} {
		probe := child(health, name)
		if probe == nil || slices.ContainsFunc([]string{"exec", "http", "tcp"}, func(kind string) bool { return child(probe, kind) != nil }) {
			continue
		}
		dropPairs(probe, func(_, value *yaml.Node) bool { return value.Value == "0" || value.Value == "0s" })
	}
	dropEmpty(health)
}

// defaultPaths returns the Spec paths that a default applies to. Health check defaults apply to
// both probes.
func defaultPaths(path string) []string {
	rest, ok := strings.CutPrefix(path, "health.")
	if !ok {
		return []string{path}
	}
	head, tail, _ := strings.Cut(rest, "_")
	if tail != "" {
		rest = head + strings.ToUpper(tail[:1]) + tail[1:]
	}
	return []string{"health.readiness." + rest, "health.liveness." + rest}
}

func drop(mapping *yaml.Node, key string) {
	dropPairs(mapping, func(name, _ *yaml.Node) bool { return name.Value == key })
}

// dropPairs removes the pairs of a mapping for which drop returns true.
func dropPairs(mapping *yaml.Node, drop func(key, value *yaml.Node) bool) {
	var kept []*yaml.Node
	for key, value := range pairs(mapping) {
		if !drop(key, value) {
			kept = append(kept, key, value)
		}
	}
	mapping.Content = kept
}

// jsonNode turns the next JSON value into YAML, with keys in their order.
func jsonNode(dec *json.Decoder) (*yaml.Node, error) {
	tok, err := dec.Token()
	if err != nil {
		return nil, err
	}
	switch v := tok.(type) {
	case json.Delim:
		n := &yaml.Node{Kind: yaml.MappingNode, Tag: "!!map"}
		if v == '[' {
			n = &yaml.Node{Kind: yaml.SequenceNode, Tag: "!!seq"}
		}
		for dec.More() {
			child, err := jsonNode(dec)
			if err != nil {
				return nil, err
			}
			n.Content = append(n.Content, child)
		}
		_, err := dec.Token()
		return n, err
	case string:
		n := &yaml.Node{}
		n.SetString(v)
		return n, nil
	case json.Number:
		tag := "!!int"
		if strings.ContainsAny(v.String(), ".eE") {
			tag = "!!float"
		}
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: tag, Value: v.String()}, nil
	case bool:
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!bool", Value: fmt.Sprint(v)}, nil
	}
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!null", Value: "null"}, nil
}

// dropEmpty removes empty mappings and nulls.
func dropEmpty(n *yaml.Node) {
	for _, item := range n.Content {
		dropEmpty(item)
	}
	if n.Kind == yaml.MappingNode {
		dropPairs(n, func(_, value *yaml.Node) bool {
			return value.Tag == "!!null" || value.Kind == yaml.MappingNode && len(value.Content) == 0
		})
	}
}

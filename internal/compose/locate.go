package compose

import (
	"iter"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"
)

// find returns the position of p, or of its closest ancestor, in the file that won the merge. hint,
// if set, is text of the list item, whose index may have changed in the merge.
func (f *files) find(p keyPath, hint string) position {
	var best match
	for _, doc := range f.docs {
		if m := f.descend(doc, p, hint, 0); m.depth > best.depth || (m.depth == best.depth && m.sure && !best.sure) {
			best = m
		}
	}
	return best.pos
}

// docOf returns the document that defines p.
func (f *files) docOf(p keyPath) *document {
	var best match
	for _, doc := range f.docs {
		if m := f.descend(doc, p, "", 0); m.depth > best.depth {
			best = m
		}
	}
	return best.doc
}

// match is the longest prefix of a path that a document contains.
type match struct {
	depth int
	sure  bool // a list item was found by its text
	pos   position
	doc   *document
}

// descend follows p in doc, and in what its services extend.
func (f *files) descend(doc *document, p keyPath, hint string, hops int) match {
	m := match{doc: doc}
	node := doc.root
	var service *yaml.Node
	for i, part := range p {
		next, line, sure := step(node, part, hint)
		if next == nil {
			break
		}
		m.depth, m.pos, m.sure = i+1, position{doc.name, line}, sure
		node = next
		if i == 1 && (p[0] == "services" || p[0] == "jobs") {
			service = node
		}
	}
	if service == nil || m.depth == len(p) || hops > 16 {
		return m
	}
	for _, base := range f.bases(doc, service) {
		if b := f.descend(base.doc, append(keyPath{p[0], base.service}, p[2:]...), hint, hops+1); b.depth > m.depth {
			m = b
		}
	}
	return m
}

type base struct {
	doc     *document
	service string
}

// bases returns the documents and the service that a service's extends names.
func (f *files) bases(doc *document, service *yaml.Node) []base {
	file, name := extendsOf(service)
	if name == "" {
		return nil
	}
	if file == "" {
		return []base{{doc, name}}
	}
	var out []base
	for _, d := range f.extended[absIn(doc.dir, file)] {
		out = append(out, base{d, name})
	}
	return out
}

// extendsOf reads a service's extends key.
func extendsOf(service *yaml.Node) (file, name string) {
	node := child(service, "extends")
	if node != nil && node.Kind == yaml.ScalarNode {
		return "", node.Value
	}
	return valueOf(child(node, "file")), valueOf(child(node, "service"))
}

func absIn(dir, file string) string {
	if filepath.IsAbs(file) {
		return filepath.Clean(file)
	}
	return filepath.Join(dir, file)
}

// child returns the node at a path below node, or nil. node may be nil.
func child(node *yaml.Node, path ...string) *yaml.Node {
	for _, part := range path {
		node, _, _ = step(node, part, "")
	}
	return node
}

// valueOf returns the text of a node, or "" if it is nil.
func valueOf(node *yaml.Node) string {
	if node == nil {
		return ""
	}
	return node.Value
}

// pairs yields the keys and values of a mapping. It yields nothing for any other node, or nil.
func pairs(node *yaml.Node) iter.Seq2[*yaml.Node, *yaml.Node] {
	return func(yield func(key, value *yaml.Node) bool) {
		for i := 0; node != nil && node.Kind == yaml.MappingNode && i+1 < len(node.Content); i += 2 {
			if !yield(node.Content[i], node.Content[i+1]) {
				return
			}
		}
	}
}

// step returns the child of node named by part, and its line.
func step(node *yaml.Node, part, hint string) (child *yaml.Node, line int, sure bool) {
	node = deref(node)
	if node == nil {
		return nil, 0, false
	}
	switch node.Kind {
	case yaml.MappingNode:
		return mapStep(node, part, nil)
	case yaml.SequenceNode:
		return listStep(node, part, hint)
	}
	return nil, 0, false
}

// mapStep looks up a key in a mapping, and then in the mappings merged into it. merged holds those
// already visited.
func mapStep(node *yaml.Node, key string, merged map[*yaml.Node]bool) (*yaml.Node, int, bool) {
	for name, value := range pairs(node) {
		if name.Value == key {
			return deref(value), name.Line, false
		}
	}
	for name, value := range pairs(node) {
		if name.Value != "<<" {
			continue
		}
		if merged == nil {
			merged = map[*yaml.Node]bool{node: true}
		}
		if child, line := mergeStep(deref(value), key, merged); child != nil {
			return child, line, false
		}
	}
	return nil, 0, false
}

func mergeStep(from *yaml.Node, key string, merged map[*yaml.Node]bool) (*yaml.Node, int) {
	if from == nil {
		return nil, 0
	}
	all := []*yaml.Node{from}
	if from.Kind == yaml.SequenceNode {
		all = from.Content
	}
	for _, m := range all {
		m = deref(m)
		if m == nil || m.Kind != yaml.MappingNode || merged[m] {
			continue
		}
		merged[m] = true
		if child, line, _ := mapStep(m, key, merged); child != nil {
			return child, line
		}
	}
	return nil, 0
}

func listStep(node *yaml.Node, part, hint string) (*yaml.Node, int, bool) {
	index, err := strconv.Atoi(part)
	if err != nil {
		for _, item := range node.Content {
			if item = deref(item); item.Kind == yaml.ScalarNode && named(item.Value, part) {
				return item, item.Line, false
			}
		}
		return nil, 0, false
	}
	if hint != "" {
		if index < len(node.Content) && index >= 0 && contains(node.Content[index], hint, 0) {
			return deref(node.Content[index]), node.Content[index].Line, true
		}
		for _, item := range node.Content {
			if contains(item, hint, 0) {
				return deref(item), item.Line, true
			}
		}
	}
	if index < 0 || index >= len(node.Content) {
		return nil, 0, false
	}
	return deref(node.Content[index]), node.Content[index].Line, false
}

// named reports whether a list item of the form NAME, NAME=value or NAME:value has the name.
func named(item, name string) bool {
	rest, ok := strings.CutPrefix(item, name)
	return ok && (rest == "" || rest[0] == '=' || rest[0] == ':')
}

func contains(node *yaml.Node, text string, depth int) bool {
	node = deref(node)
	if node == nil || depth > 4 {
		return false
	}
	if node.Kind == yaml.ScalarNode {
		return strings.Contains(node.Value, text)
	}
	return slices.ContainsFunc(node.Content, func(c *yaml.Node) bool { return contains(c, text, depth+1) })
}

func deref(node *yaml.Node) *yaml.Node {
	for i := 0; node != nil && node.Kind == yaml.AliasNode; i++ {
		if i > 16 {
			return nil
		}
		node = node.Alias
	}
	return node
}

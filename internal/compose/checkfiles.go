package compose

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"
)

// checkFiles validates each file separately against the schema, so that every error has a line
// number. Invalid nodes are removed from the main files, so that the rest can still be merged and
// checked.
func (l *loading) checkFiles() {
	quietly(func(w string) { l.unset(w) }, func() {
		for _, doc := range l.files.docs {
			l.checkDocument(doc, nil)
		}
		for _, name := range sortedKeys(l.files.extended) {
			for _, doc := range l.files.extended[name] {
				l.checkDocument(doc, l.extendedServices(doc))
			}
		}
	})
	if !l.broken && len(l.cuts) > 0 {
		l.repair()
	}
}

// checkDocument checks one document. In a file that is only extended, it checks only the named
// services.
func (l *loading) checkDocument(doc *document, only []string) {
	c := &checker{l: l, doc: doc, seen: map[visit]bool{}}
	l.checking = c
	defer func() { l.checking = nil }()
	if doc.role != extendedFile {
		if !c.node(doc.root, composeSchema(), nil, "") {
			l.broken = true
		}
		c.checkTopLevel()
		if version, line, _ := step(doc.root, "version", ""); version != nil {
			l.notes = append(l.notes, Note{File: doc.name, Line: line, Path: "version", Message: keyTree().next["version"].key.Note})
		}
	} else {
		for _, name := range only {
			section, service, _ := strings.Cut(name, ".")
			entries, _, _ := step(doc.root, section, "")
			if entries == nil {
				continue
			}
			if n, _, _ := step(entries, service, ""); n != nil {
				defs := composeSchema()["$defs"].(map[string]any)
				kind := strings.TrimSuffix(section, "s")
				c.node(n, schemaNode(defs[kind].(map[string]any)), keyPath{section, service}, section+".*")
			}
		}
	}
	if doc.role == mainFile {
		l.cuts = append(l.cuts, c.cuts...)
	} else if len(c.cuts) > 0 {
		l.broken = true
	}
}

// checkTopLevel reports errors that the schema allows and that compose-go would report only one at
// a time.
func (c *checker) checkTopLevel() {
	for _, o := range []struct {
		section string
		keys    []string
	}{{"secrets", []string{"file", "environment"}}, {"configs", []string{"file", "environment", "content"}}} {
		c.each(o.section, func(name string, n *yaml.Node) { c.fileObject(o.section, name, n, o.keys) })
	}
	c.each("volumes", func(name string, n *yaml.Node) { c.external("volumes", name, n, "driver", "driver_opts", "labels") })
	c.each("networks", func(name string, n *yaml.Node) {
		c.external("networks", name, n, "driver", "driver_opts", "ipam", "internal")
	})
}

func (c *checker) each(section string, f func(name string, n *yaml.Node)) {
	entries, _, _ := step(c.doc.root, section, "")
	if entries == nil || entries.Kind != yaml.MappingNode {
		return
	}
	for i := 0; i+1 < len(entries.Content); i += 2 {
		if n := deref(entries.Content[i+1]); n != nil && n.Tag != "!reset" {
			f(entries.Content[i].Value, n)
		}
	}
}

// fileObject checks that a secret or config has exactly one source of content.
func (c *checker) fileObject(section, name string, n *yaml.Node, keys []string) {
	at := keyPath{section, name}
	if c.l.cut(at) {
		return
	}
	var has []string
	for _, key := range keys {
		if c.l.elsewhere(at.at(key), nil) {
			has = append(has, key)
		}
	}
	external := false
	if x, _, _ := step(n, "external", ""); x != nil && x.Value != "false" {
		external = true
	}
	switch {
	case len(has) > 1:
		c.report(n.Line, at, "sets %s: use only one", strings.Join(has, " and "))
		c.l.broken = true
	case len(has) == 1 && external:
		c.report(n.Line, at, "sets %s and external: use only one", has[0])
		c.l.broken = true
	case len(has) == 0 && !external && !c.l.elsewhere(at.at("external"), nil) && !c.l.elsewhere(at.at("driver"), nil):
		c.report(n.Line, at, "has no content: set %s", orList(keys))
		c.l.broken = true
	}
}

// external rejects settings on an external resource.
func (c *checker) external(section, name string, n *yaml.Node, keys ...string) {
	x, _, _ := step(n, "external", "")
	if x == nil || x.Value == "false" {
		return
	}
	for _, key := range keys {
		if child, line, _ := step(n, key, ""); child != nil {
			c.report(line, keyPath{section, name, key}, "cannot be set on an external resource: remove it")
			c.cutKey(n, key)
		}
	}
}

// extendedServices returns "services.<name>" for each service in doc that any document extends.
func (l *loading) extendedServices(doc *document) []string {
	var out []string
	all := slices.Clone(l.files.docs)
	for _, name := range sortedKeys(l.files.extended) {
		all = append(all, l.files.extended[name]...)
	}
	for _, d := range all {
		for _, section := range []string{"services", "jobs"} {
			entries, _, _ := step(d.root, section, "")
			if entries == nil || entries.Kind != yaml.MappingNode {
				continue
			}
			for i := 0; i+1 < len(entries.Content); i += 2 {
				service := deref(entries.Content[i+1])
				if service == nil || service.Kind != yaml.MappingNode {
					continue
				}
				file, name := extendsOf(service)
				file = expand(file, d.env)
				if name != "" && (file != "" && absIn(d.dir, file) == doc.file || file == "" && d == doc) {
					out = append(out, section+"."+name)
				}
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// unset turns compose-go's warning about an unset variable into a note at the current line.
func (l *loading) unset(warning string) {
	if l.checking == nil || !strings.Contains(warning, "variable is not set") {
		return
	}
	name := strings.Split(warning, `"`)
	if len(name) < 2 {
		return
	}
	l.notes = append(l.notes, Note{
		File: l.checking.doc.name, Line: l.checking.line, Path: l.checking.at.String(),
		Message: fmt.Sprintf("variable %s is not set: using an empty string", strings.Trim(name[1], `\`)),
	})
}

// repair re-encodes the main files without their invalid nodes.
func (l *loading) repair() {
	gone := map[*yaml.Node]bool{}
	for _, c := range l.cuts {
		gone[c.node] = true
	}
	for i := range l.details.ConfigFiles {
		f := &l.details.ConfigFiles[i]
		var out bytes.Buffer
		enc := yaml.NewEncoder(&out)
		for j := len(l.files.docs) - 1; j >= 0; j-- {
			doc := l.files.docs[j]
			if doc.role == mainFile && doc.file == f.Filename {
				prune(doc.root, gone, 0)
				if err := enc.Encode(doc.root); err != nil {
					l.broken = true
					return
				}
			}
		}
		if err := enc.Close(); err != nil {
			l.broken = true
			return
		}
		f.Content = out.Bytes()
	}
}

// prune removes nodes from a tree.
func prune(n *yaml.Node, gone map[*yaml.Node]bool, depth int) {
	if depth > 64 {
		return
	}
	var kept []*yaml.Node
	switch n.Kind {
	case yaml.MappingNode:
		for i := 0; i+1 < len(n.Content); i += 2 {
			if !gone[n.Content[i+1]] {
				kept = append(kept, n.Content[i], n.Content[i+1])
			}
		}
	case yaml.SequenceNode:
		for _, item := range n.Content {
			if !gone[item] {
				kept = append(kept, item)
			}
		}
	default:
		return
	}
	n.Content = kept
	for _, child := range kept {
		prune(child, gone, depth+1)
	}
}

// cut reports whether a node at, below or above p was removed as invalid.
func (l *loading) cut(p keyPath) bool {
	text := p.String()
	for _, c := range l.cutPaths {
		if within(c, text) || within(text, c) {
			return true
		}
	}
	return false
}

// within reports whether path is outer or below it.
func within(path, outer string) bool {
	rest, ok := strings.CutPrefix(path, outer)
	return ok && (rest == "" || rest[0] == '.' || rest[0] == '[')
}

// cutKey removes a key before merging.
func (c *checker) cutKey(mapping *yaml.Node, key string) {
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			c.cuts = append(c.cuts, cut{mapping, mapping.Content[i+1]})
		}
	}
}

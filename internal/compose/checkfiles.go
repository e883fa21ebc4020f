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
	quietly(l.unset, func() {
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
			if n := child(doc.root, section, service); n != nil {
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
	for name, n := range pairs(child(c.doc.root, section)) {
		if n = deref(n); n != nil && n.Tag != "!reset" {
			f(name.Value, n)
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
	switch external := isExternal(n); {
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

func isExternal(n *yaml.Node) bool {
	x := child(n, "external")
	return x != nil && x.Value != "false"
}

// external rejects settings on an external resource.
func (c *checker) external(section, name string, n *yaml.Node, keys ...string) {
	if !isExternal(n) {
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
			for _, service := range pairs(child(d.root, section)) {
				if service = deref(service); service == nil || service.Kind != yaml.MappingNode {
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
	for _, n := range l.cuts {
		gone[n] = true
	}
	for i := range l.details.ConfigFiles {
		f := &l.details.ConfigFiles[i]
		var out bytes.Buffer
		enc := yaml.NewEncoder(&out)
		for _, doc := range slices.Backward(l.files.docs) {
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
	if n.Kind == yaml.MappingNode {
		dropPairs(n, func(_, value *yaml.Node) bool { return gone[value] })
	} else {
		n.Content = slices.DeleteFunc(n.Content, func(item *yaml.Node) bool { return gone[item] })
	}
	for _, below := range n.Content {
		prune(below, gone, depth+1)
	}
}

// cut reports whether a node at, below or above p was removed as invalid.
func (l *loading) cut(p keyPath) bool {
	text := p.String()
	return slices.ContainsFunc(l.cutPaths, func(c string) bool { return within(c, text) || within(text, c) })
}

// within reports whether path is outer or below it.
func within(path, outer string) bool {
	rest, ok := strings.CutPrefix(path, outer)
	return ok && (rest == "" || rest[0] == '.' || rest[0] == '[')
}

// cutKey removes a key before merging.
func (c *checker) cutKey(mapping *yaml.Node, key string) {
	for name, value := range pairs(mapping) {
		if name.Value == key {
			c.cuts = append(c.cuts, value)
		}
	}
}

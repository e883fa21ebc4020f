package compose

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"go.yaml.in/yaml/v4"
)

// checker validates one YAML document against the schema, so that each error has a line number.
type checker struct {
	l    *loading
	doc  *document
	seen map[visit]bool
	cuts []*yaml.Node // invalid nodes, to remove before merging
	at   keyPath      // of the scalar being interpolated
	line int
}

type visit struct {
	node  *yaml.Node
	where string
}

// report records an error at a line of the document.
func (c *checker) report(line int, at keyPath, format string, args ...any) {
	c.l.fileProblem(c.doc, line, at, holdfast.ErrInvalid, fmt.Sprintf(format, args...))
	c.l.cutPaths = append(c.l.cutPaths, at.String())
}

// node checks one node against a schema and reports whether it is valid. pat is the path in the
// notation of Keys.
func (c *checker) node(n *yaml.Node, s schemaNode, at keyPath, pat string) bool {
	n = deref(n)
	if n == nil || n.Tag == "!reset" {
		return true
	}
	if !c.enter(n, at) {
		return true
	}
	value, ok := c.value(n, at)
	if !ok {
		return false
	}
	s = choose(n, s)
	if types := s.types(); !fits(n, types) {
		if n.Tag == "!!null" && (c.doc.role == extendedFile || c.l.elsewhere(at, c.doc)) {
			return true // an empty key keeps another file's value; compose-go checks that there is one
		}
		c.report(n.Line, at, "must be %s, not %s", article(types), describe(n))
		return false
	}
	switch n.Kind {
	case yaml.MappingNode:
		return c.mapping(n, s, at, pat)
	case yaml.SequenceNode:
		return c.list(n, s, at, pat)
	}
	return c.scalar(n, value, s, at, pat)
}

// maxVisits limits the walk, because nested aliases can make a small file expand exponentially.
const maxVisits = 200_000

// enter marks a node as visited at a path, and reports whether it still needs checking.
func (c *checker) enter(n *yaml.Node, at keyPath) bool {
	v := visit{n, at.String()}
	if c.seen[v] || len(at) > 64 || len(c.seen) > maxVisits {
		return false
	}
	c.seen[v] = true
	if len(c.seen) > maxVisits {
		c.report(n.Line, at[:1], "aliases make the file too large: more than %d values", maxVisits)
		c.l.broken = true
	}
	return true
}

// choose returns the alternative of s that matches the node's type.
func choose(n *yaml.Node, s schemaNode) schemaNode {
	s = s.def()
	for range 8 {
		alts := append(s.sub("oneOf"), s.sub("anyOf")...)
		i := slices.IndexFunc(alts, func(alt schemaNode) bool { return fits(n, alt.types()) })
		if len(s.properties()) > 0 || i < 0 {
			break
		}
		s = alts[i]
	}
	return s
}

// value interpolates a scalar.
func (c *checker) value(n *yaml.Node, at keyPath) (string, bool) {
	if n.Kind != yaml.ScalarNode || n.Tag != "!!str" || !strings.Contains(n.Value, "$") || c.doc.env == nil {
		return n.Value, true
	}
	c.at, c.line = at, n.Line
	out, err := template.Substitute(n.Value, mapping(c.doc.env))
	if err != nil {
		c.report(n.Line, at, "%s", templateError(n.Value, err))
		return "", false
	}
	return out, true
}

func templateError(text string, err error) string {
	if strings.HasPrefix(strings.ToLower(err.Error()), "invalid template") {
		return fmt.Sprintf("%q is not a valid variable: write ${NAME}, ${NAME:-default} or ${NAME:?message}, and $$ for a dollar sign", text)
	}
	return plainError(err)
}

// fits reports whether a node is of one of the JSON types.
func fits(n *yaml.Node, types []string) bool {
	if len(types) == 0 {
		return true
	}
	has := func(t string) bool { return slices.Contains(types, t) }
	switch n.Kind {
	case yaml.MappingNode:
		return has("object")
	case yaml.SequenceNode:
		return has("array")
	}
	switch n.Tag {
	case "!!null":
		return has("null")
	case "!!bool":
		return has("boolean")
	case "!!int":
		return has("integer") || has("number")
	case "!!float":
		return has("number")
	}
	return has("string")
}

// article renders types for a reader: "a string or a list".
func article(types []string) string {
	words := map[string]string{
		"string": "a string", "integer": "a whole number", "number": "a number", "boolean": "true or false",
		"array": "a list", "object": "a mapping", "null": "",
	}
	var out []string
	better := slices.ContainsFunc(types, func(t string) bool { return t == "integer" || t == "number" || t == "boolean" })
	for _, t := range types {
		if t == "string" && better {
			continue // strings are accepted for numbers only because variables expand to strings
		}
		if w := words[t]; w != "" && !slices.Contains(out, w) {
			out = append(out, w)
		}
	}
	return orList(out)
}

func describe(n *yaml.Node) string {
	switch {
	case n.Kind == yaml.MappingNode:
		return "a mapping"
	case n.Kind == yaml.SequenceNode:
		return "a list"
	case n.Tag == "!!null":
		return "empty: set a value, or remove the key"
	case len(n.Value) > 40:
		return n.Value[:40] + "…"
	}
	return n.Value
}

func (c *checker) mapping(n *yaml.Node, s schemaNode, at keyPath, pat string) bool {
	props := s.properties()
	keyed, pattern := s.keyed()
	lines := map[string]int{}
	for key, value := range pairs(n) {
		name := key.Value
		if line, ok := lines[name]; ok && name != "<<" {
			c.report(key.Line, at.at(name), "duplicate key: first defined on line %d", line)
			c.cuts = append(c.cuts, value)
			continue
		}
		lines[name] = key.Line
		if name == "<<" {
			c.merged(value, s, at, pat)
			continue
		}
		below := at.at(name)
		switch sub, ok := props[name]; {
		case key.Tag != "!!str" && key.Kind == yaml.ScalarNode && len(props) > 0:
			c.report(key.Line, below, "a key must be a string: put it in quotes")
			c.cuts = append(c.cuts, value)
		case ok:
			if !c.node(value, sub, below, join(pat, name)) {
				c.cuts = append(c.cuts, value)
			}
		case strings.HasPrefix(name, "x-"):
			c.extension(value, below)
		case keyed != nil && pattern.MatchString(name):
			if !c.node(value, keyed, below, join(pat, "*")) {
				c.cuts = append(c.cuts, value)
			}
		case keyed != nil:
			c.report(key.Line, below, "is not a valid name: use letters, digits, dots, - and _")
			c.cuts = append(c.cuts, value)
		case s.closed():
			c.report(key.Line, below, "unknown key%s", didYouMean(name, sortedKeys(props)))
			c.cuts = append(c.cuts, value)
		}
	}
	return c.required(n, s, at, pat)
}

// merged checks the values that a YAML merge key (<<) includes.
func (c *checker) merged(value *yaml.Node, s schemaNode, at keyPath, pat string) {
	value = deref(value)
	if value == nil {
		return
	}
	if value.Kind == yaml.SequenceNode {
		for _, item := range value.Content {
			c.merged(item, s, at, pat)
		}
		return
	}
	if value.Kind == yaml.MappingNode {
		c.node(value, s, at, pat)
	}
}

// extension interpolates the values in an extension, to find invalid variables.
func (c *checker) extension(n *yaml.Node, at keyPath) {
	n = deref(n)
	if n == nil || !c.enter(n, at) {
		return
	}
	switch n.Kind {
	case yaml.ScalarNode:
		c.value(n, at)
	case yaml.SequenceNode:
		for i, item := range n.Content {
			c.extension(item, at.at(i))
		}
	case yaml.MappingNode:
		for key, value := range pairs(n) {
			c.extension(value, at.at(key.Value))
		}
	}
}

// required checks that required keys are present. A key counts as present if any other file
// supplies it.
func (c *checker) required(n *yaml.Node, s schemaNode, at keyPath, pat string) bool {
	if len(at) == 3 && at[0] == "jobs" && at[2] == "triggers" &&
		!c.l.elsewhere(at.at("manual"), nil) && !c.l.elsewhere(at.at("schedule"), nil) {
		c.report(n.Line, at, "needs schedule, or manual: true for a job that is only run manually")
		return false
	}
	if key, container := containerKey(pat); container && key == "volumes.[]" && !c.mountSource(n, at) {
		return false
	}
	list, _ := s["required"].([]any)
	for _, v := range list {
		name, _ := v.(string)
		if child(n, name) == nil && !c.l.elsewhere(at.at(name), nil) {
			c.report(n.Line, at, "needs %s", name)
			return false
		}
	}
	return true
}

// mountSource reports mounts that would abort compose-go: those without a target or a required
// source.
func (c *checker) mountSource(n *yaml.Node, at keyPath) bool {
	switch kind := valueOf(child(n, "type")); {
	case valueOf(child(n, "target")) == "":
		c.report(n.Line, at, "needs a target: an absolute path in the container")
		return false
	case (kind == "bind" || kind == "image") && valueOf(child(n, "source")) == "":
		c.report(n.Line, at, "a mount of type %s needs a source", kind)
		return false
	}
	return true
}

// elsewhere reports whether any document other than but, or one that it extends, has the path.
func (l *loading) elsewhere(p keyPath, but *document) bool {
	for _, doc := range l.files.docs {
		if doc != but && l.files.descend(doc, p, "", 0).depth == len(p) {
			return true
		}
	}
	return false
}

func (c *checker) list(n *yaml.Node, s schemaNode, at keyPath, pat string) bool {
	items, _ := s["items"].(map[string]any)
	for i, item := range n.Content {
		if items != nil && !c.node(item, items, at.at(i), join(pat, "[]")) {
			c.cuts = append(c.cuts, item)
		}
	}
	return true
}

// forms describes the expected format of keys that have a pattern.
var forms = map[string]string{
	"pull_policy":    ": use always, missing, never, build, refresh, daily, weekly or every_<duration>",
	"container_name": ": use letters, digits, _, . and -, starting with a letter or digit",
}

func join(pat, part string) string { return strings.TrimPrefix(pat+"."+part, ".") }

func (c *checker) scalar(n *yaml.Node, value string, s schemaNode, at keyPath, pat string) bool {
	if n.Tag == "!!null" {
		return true
	}
	if words, ok := s["enum"].([]any); ok && !slices.Contains(words, any(value)) {
		var known []string
		for _, w := range words {
			known = append(known, fmt.Sprint(w))
		}
		c.report(n.Line, at, "unknown value %q: use %s", value, orList(known))
		return false
	}
	if pattern, ok := s["pattern"].(string); ok && !regexp.MustCompile(pattern).MatchString(value) {
		c.report(n.Line, at, "%q has an invalid format%s", value, forms[at[len(at)-1]])
		return false
	}
	if why := scalarProblem(pat, value, n.Tag == "!!str", s.types()); why != "" {
		c.report(n.Line, at, "%s", why)
		return false
	}
	return true
}

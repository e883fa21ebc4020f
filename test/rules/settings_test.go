package rules

import (
	"errors"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// inertSettings are the fields of a deployment that no node acts on. For each, `up` prints the note that is given here.
var inertSettings = map[string]string{
	"Spec.Labels":       "is only stored",
	"Spec.DeployLabels": "is only stored",
	"Network.Labels":    "these labels are ignored",
	"Security.CgroupNS": "cannot share the node's cgroup namespace",
}

// indirectSettings are the fields that have their effect without being read on a node.
var indirectSettings = map[string]string{
	"Spec.Expose":      "supplies a route's port; as in Docker, it opens nothing",
	"Network.Driver":   "both accepted drivers are routed",
	"Health.Disabled":  "only a zero Health gets the image's check",
	"JWTAuth.Discover": "is implied by the absence of other key sources",
	"File.Secret":      "selects the size limit; nodes use FileMount.Secret",
}

// onlyInspects matches the code that checks, copies or exports settings, without giving them an effect on a node.
var onlyInspects = regexp.MustCompile(`internal/(compose|validate|kube|bench|store/stateview)/|internal/server/(fields|redact|authorize)\.go`)

// TestEverySettingHasAnEffect is the second half of the audit of Compose keys. TestKeysHonoured in internal/compose shows that each
// accepted key changes the deployment. This shows that the program reads each field of a deployment.
func TestEverySettingHasAnEffect(t *testing.T) {
	c := &fieldUses{t: t, files: token.NewFileSet(), packages: map[string]*types.Package{}, read: map[types.Object]bool{}, untyped: map[string]bool{}}
	if _, err := c.Import(module + "/cmd/holdfast"); err != nil {
		t.Fatal(err)
	}
	seen := map[types.Type]bool{}
	var visit func(types.Type)
	visit = func(typ types.Type) {
		if container, ok := typ.(interface{ Elem() types.Type }); ok {
			visit(container.Elem())
		}
		fields, ok := typ.Underlying().(*types.Struct)
		if !ok || seen[typ] {
			return
		}
		seen[typ] = true
		for f := range fields.Fields() {
			name := strings.TrimPrefix(typ.String(), domain+".") + "." + f.Name()
			switch listed := inertSettings[name]+indirectSettings[name] != ""; {
			case !c.read[f] && !c.untyped[f.Name()] && !listed:
				t.Errorf("nothing acts on %s: apply it, or make the Compose loader note that it has no effect", name)
			case c.read[f] && listed:
				t.Errorf("%s is read now: remove it from the exceptions", name)
			}
			visit(f.Type())
		}
	}
	for _, name := range []string{"Deployment", "ImageSource", "WatchRule"} {
		visit(c.packages[domain].Scope().Lookup(name).Type())
	}
}

// fieldUses type-checks the module from source, and records the fields that it selects.
type fieldUses struct {
	t        *testing.T
	files    *token.FileSet
	packages map[string]*types.Package
	read     map[types.Object]bool
	untyped  map[string]bool // names selected from variables whose type depends on another module
}

// Import implements types.Importer. To be fast, it skips other modules and ignores the resulting errors.
func (c *fieldUses) Import(path string) (*types.Package, error) {
	dir, ours := strings.CutPrefix(path, module)
	if p := c.packages[path]; p != nil {
		return p, nil
	} else if !ours {
		return nil, errors.ErrUnsupported
	}
	linux := build.Default
	linux.GOOS = "linux"
	found, err := linux.ImportDir(filepath.Join(root, dir), 0)
	if err != nil {
		return nil, err
	}
	var files []*ast.File
	for _, name := range found.GoFiles {
		file, err := parser.ParseFile(c.files, filepath.Join(found.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			c.t.Fatal(err)
		}
		files = append(files, file)
	}
	info := &types.Info{Selections: map[*ast.SelectorExpr]*types.Selection{}, Uses: map[*ast.Ident]types.Object{}}
	c.packages[path], _ = (&types.Config{Importer: c, Error: func(error) {}}).Check(path, c.files, files, info)
	for _, file := range files {
		if onlyInspects.MatchString(filepath.ToSlash(c.files.File(file.Pos()).Name())) {
			continue
		}
		for node := range ast.Preorder(file) {
			if expr, ok := node.(*ast.SelectorExpr); ok {
				c.record(info, expr)
			}
		}
	}
	return c.packages[path], nil
}

func (c *fieldUses) record(info *types.Info, expr *ast.SelectorExpr) {
	name, _ := expr.X.(*ast.Ident)
	if selection := info.Selections[expr]; selection != nil {
		c.read[selection.Obj()] = true
	} else if _, variable := info.Uses[name].(*types.Var); variable {
		c.untyped[expr.Sel.Name] = true
	}
}

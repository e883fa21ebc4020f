package rules

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	publishes = regexp.MustCompile(`\.(Rename\w*|Link(at)?|Symlink(at)?|WriteFile)$|^durable\.Write`)
	removes   = regexp.MustCompile(`\.Remove(All)?$`)
)

// dependentStep returns the first argument of a call of errors.Join that must not run after an earlier one has failed, or nil:
// one that publishes a file, or removes one after that.
func dependentStep(node ast.Node) ast.Expr {
	join, ok := node.(*ast.CallExpr)
	if !ok || types.ExprString(join.Fun) != "errors.Join" {
		return nil
	}
	published := false
	for i, arg := range join.Args {
		if call, ok := arg.(*ast.CallExpr); ok {
			name := types.ExprString(call.Fun)
			if i > 0 && publishes.MatchString(name) || published && removes.MatchString(name) {
				return arg
			}
			published = published || publishes.MatchString(name)
		}
	}
	return nil
}

func TestErrorsJoinSequencesNoDependentSteps(t *testing.T) {
	for code, want := range map[string]bool{
		"errors.Join(f.Sync(), os.Rename(a, b))":         true,
		"errors.Join(durable.Write(b, x), os.Remove(a))": true,
		"errors.Join(err, f.Close(), os.Remove(tmp))":    false,
	} {
		if expr, err := parser.ParseExpr(code); err != nil || (dependentStep(expr) != nil) != want {
			t.Errorf("the check misjudges %s: %v", code, err)
		}
	}
	files := token.NewFileSet()
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != root && (d.Name() == "testdata" || d.Name() == "bin" || strings.HasPrefix(d.Name(), ".")):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			if step := dependentStep(node); step != nil {
				t.Errorf("%s: errors.Join runs %s even if an earlier step has failed: check that error first", files.Position(step.Pos()), types.ExprString(step))
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

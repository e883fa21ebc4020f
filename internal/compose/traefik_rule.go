package compose

import (
	"go/ast"
	"go/parser"
	"go/token"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// maxRuleRoutes bounds the routes of a rule, which can be exponential in its length.
const maxRuleRoutes = 256

// traefikRule returns the match conditions of a rule, one route for each alternative, or nil if it is not supported. Rules have
// the syntax of Go expressions.
func traefikRule(rule string) []holdfast.Route {
	expr, err := parser.ParseExpr(rule)
	if err != nil {
		return nil
	}
	return narrow([]holdfast.Route{{}}, expr)
}

// narrow returns the routes that match one of routes and also expr, or nil.
func narrow(routes []holdfast.Route, expr ast.Expr) (out []holdfast.Route) {
	switch x := expr.(type) {
	case *ast.ParenExpr:
		return narrow(routes, x.X)
	case *ast.BinaryExpr:
		left := narrow(routes, x.X)
		if x.Op == token.LAND {
			return narrow(left, x.Y)
		}
		if right := narrow(routes, x.Y); x.Op == token.LOR && left != nil && right != nil {
			out = append(left, right...)
		}
	case *ast.CallExpr:
		name, values := matcherOf(x)
		for _, r := range routes {
			own := withMatcher(r, name, values)
			if own == nil {
				return nil
			}
			out = append(out, own...)
		}
	}
	if len(out) > maxRuleRoutes {
		return nil
	}
	return out
}

// matcherOf returns the name and the arguments of a call, or "" unless all are non-empty strings.
func matcherOf(call *ast.CallExpr) (name string, values []string) {
	for _, arg := range call.Args {
		if literal, ok := arg.(*ast.BasicLit); ok {
			if v, _ := strconv.Unquote(literal.Value); v != "" {
				values = append(values, v)
			}
		}
	}
	if f, ok := call.Fun.(*ast.Ident); ok && len(values) > 0 && len(values) == len(call.Args) {
		return f.Name, values
	}
	return "", nil
}

// withMatcher returns r with one more condition, once for each host or path, or nil.
func withMatcher(r holdfast.Route, name string, values []string) (out []holdfast.Route) {
	switch {
	case name == "Host" && r.Host == "":
		for _, r.Host = range values {
			out = append(out, r)
		}
		return out
	case (name == "Path" || name == "PathPrefix") && r.PathPrefix == "" && !strings.Contains(strings.Join(values, ""), "{"): // Traefik 2 has patterns in braces
		for _, r.PathPrefix = range values {
			if r.Exact = name == "Path"; !r.Exact {
				r.PathPrefix = strings.TrimRight(r.PathPrefix, "/")
			}
			out = append(out, r)
		}
		return out
	case name == "Method" && r.Methods == nil:
		r.Methods = values
	case name == "Query" && len(values) == 2 && !strings.Contains(values[0], "="):
		r.Query = withCondition(r.Query, values[0], values[1])
	case (name == "Header" || name == "Headers") && len(values) == 2:
		r.Headers = withCondition(r.Headers, http.CanonicalHeaderKey(values[0]), values[1])
	default:
		return nil
	}
	return []holdfast.Route{r}
}

// withCondition returns a copy of list with one more condition, sorted by name.
func withCondition(list []holdfast.RouteCondition, name, value string) []holdfast.RouteCondition {
	out := append(slices.Clone(list), holdfast.RouteCondition{Name: name, Value: value})
	slices.SortStableFunc(out, func(a, b holdfast.RouteCondition) int { return strings.Compare(a.Name, b.Name) })
	return out
}

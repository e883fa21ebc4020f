package server

import (
	"context"
	"net/http"
	"path"
	"reflect"
	"strings"

	"github.com/danielgtaylor/huma/v2"
)

// maxBody bounds a JSON body: a deployment with the content of its secrets and configs.
const maxBody = 64 << 20

// operation describes a route such as "GET /v1/apps". Generated clients use id as the method name.
func operation(route, id, tag, summary string) huma.Operation {
	method, pattern, _ := strings.Cut(route, " ")
	return huma.Operation{
		Method:       method,
		Path:         pattern,
		OperationID:  id,
		Summary:      summary,
		Tags:         []string{tag},
		MaxBodyBytes: maxBody,
		// A read deadline would outlive the body and cut off streams and upgraded connections.
		BodyReadTimeout: -1,
	}
}

// handle registers a route that responds with one JSON document.
func handle[I, O any](s *Server, op huma.Operation, h func(ctx context.Context, in *I) (O, error)) {
	op.Errors = []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict, http.StatusServiceUnavailable, http.StatusNotImplemented}
	huma.Register(s.api, op, func(ctx context.Context, in *I) (*body[O], error) {
		out, err := h(ctx, in)
		if err != nil {
			auditFrom(ctx).setError(err)
			return nil, problem(err)
		}
		return &body[O]{Body: out}, nil
	})
}

type body[T any] struct{ Body T }

// none is the body of a response that carries no data.
type none struct{}

// handleStream registers a route that responds with a stream of T as JSON lines.
func handleStream[I, T any](s *Server, op huma.Operation, h func(ctx context.Context, in *I, emit func(T) error) error) {
	handleRaw(s, op, s.response("Newline-delimited JSON", ndjson, reflect.TypeFor[T]()), func(_ context.Context, in *I) (*huma.StreamResponse, error) {
		return streamOf(func(ctx context.Context, emit func(T) error) error { return h(ctx, in, emit) }), nil
	})
}

// handleRaw registers a route whose handler writes the response itself.
func handleRaw[I any](s *Server, op huma.Operation, answer responseDoc, h func(ctx context.Context, in *I) (*huma.StreamResponse, error)) {
	op.Errors = []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict, http.StatusServiceUnavailable, http.StatusNotImplemented}
	op.Responses = map[string]*huma.Response{answer.status: answer.response}
	op.DefaultStatus = answer.code
	huma.Register(s.api, op, func(ctx context.Context, in *I) (*huma.StreamResponse, error) {
		out, err := h(ctx, in)
		if err != nil {
			auditFrom(ctx).setError(err)
			return nil, problem(err)
		}
		s.auditStart(ctx)
		return out, nil
	})
}

// responseDoc is the OpenAPI description of a response.
type responseDoc struct {
	code     int
	status   string
	response *huma.Response
}

// response describes a 200 response with one content type. A nil t means raw bytes.
func (s *Server) response(description, contentType string, t reflect.Type) responseDoc {
	schema := &huma.Schema{Type: huma.TypeString, Format: "binary"}
	if t != nil {
		schema = s.api.OpenAPI().Components.Schemas.Schema(t, true, t.Name())
	}
	return responseDoc{http.StatusOK, "200", &huma.Response{
		Description: description,
		Content:     map[string]*huma.MediaType{contentType: {Schema: schema}},
	}}
}

// upgrade describes a 101 response.
func upgrade(protocol, description string) responseDoc {
	return responseDoc{http.StatusSwitchingProtocols, "101", &huma.Response{
		Description: description,
		Headers: map[string]*huma.Param{
			"Upgrade": {Schema: &huma.Schema{Type: huma.TypeString, Enum: []any{protocol}}},
		},
	}}
}

// bytesBody documents a request body that is a stream of bytes of one content type.
func bytesBody(contentType, description string) *huma.RequestBody {
	return &huma.RequestBody{
		Description: description,
		Required:    true,
		Content:     map[string]*huma.MediaType{contentType: {Schema: &huma.Schema{Type: huma.TypeString, Format: "binary"}}},
	}
}

// schemaName names a type in the OpenAPI document. Types from packages other than holdfast, api, server and huma get a
// package prefix, so that container.Status and holdfast.Status do not collide.
func schemaName(t reflect.Type, hint string) string {
	name := huma.DefaultSchemaNamer(t, hint)
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	pkg := path.Base(t.PkgPath())
	if t.Name() == "" || pkg == "holdfast" || pkg == "api" || pkg == "server" || pkg == "huma" || pkg == "v2" || pkg == "." {
		return name
	}
	return strings.ToUpper(pkg[:1]) + pkg[1:] + name
}

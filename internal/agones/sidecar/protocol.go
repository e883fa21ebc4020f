package sidecar

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"

	"github.com/coder/websocket"
	gateway "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/holdfast/holdfast/internal/agones/sdkpb"
)

// Prefixes of the gRPC method names.
const (
	stable = "/agones.dev.sdk.SDK/"
	beta   = "/agones.dev.sdk.beta.SDK/"
)

// calls lists the SDK's methods, except the watch. In gRPC, Health is a stream of such calls. A REST path may end in a verb.
var calls = []struct {
	grpc, rest, verb string
	method
}{
	{stable + "Ready", "POST /ready", "", unary((*state).ready)},
	{stable + "Allocate", "POST /allocate", "", unary((*state).allocate)},
	{stable + "Reserve", "POST /reserve", "", unary((*state).reserve)},
	{stable + "Shutdown", "POST /shutdown", "", unary((*state).shutdown)},
	{stable + "Health", "POST /health", "", unary((*state).ping)},
	{stable + "GetGameServer", "GET /gameserver", "", unary((*state).gameServer)},
	{stable + "SetLabel", "PUT /metadata/label", "", unary((*state).setLabel)},
	{stable + "SetAnnotation", "PUT /metadata/annotation", "", unary((*state).setAnnotation)},
	{beta + "GetCounter", "GET /v1beta1/counters/", "", unary((*state).counter)},
	{beta + "UpdateCounter", "PATCH /v1beta1/counters/", "", unary((*state).updateCounter)},
	{beta + "GetList", "GET /v1beta1/lists/", "", unary((*state).list)},
	{beta + "UpdateList", "PATCH /v1beta1/lists/", "", unary((*state).updateList)},
	{beta + "AddListValue", "POST /v1beta1/lists/", "addValue", unary((*state).addValue)},
	{beta + "RemoveListValue", "POST /v1beta1/lists/", "removeValue", unary((*state).removeValue)},
}

func unimplemented(what string) error {
	return status.Errorf(codes.Unimplemented, "Holdfast does not serve %s; for player tracking, use a list", what)
}

// serveGRPC serves any gRPC call.
func (s *state) serveGRPC(_ any, stream grpc.ServerStream) error {
	name, _ := grpc.MethodFromServerStream(stream)
	if name == stable+"WatchGameServer" {
		return s.watch(stream.Context(), func(gs *sdkpb.GameServer) error { return stream.SendMsg(gs) })
	}
	for _, c := range calls {
		for c.grpc == name {
			out, err := c.method(stream.Context(), s, func(in proto.Message) error { return stream.RecvMsg(in) })
			switch {
			case errors.Is(err, io.EOF):
				return stream.SendMsg(new(empty))
			case err != nil:
				return err
			case name != stable+"Health":
				return stream.SendMsg(out)
			}
		}
	}
	return unimplemented(name)
}

// JSON as Agones reads and writes it.
var (
	toJSON   = protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}
	fromJSON = protojson.UnmarshalOptions{DiscardUnknown: true}
)

const maxBody = 4 << 20 // gRPC's default

// ServeHTTP serves the REST form of the protocol.
func (s *state) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	if r.Method == http.MethodGet && r.URL.Path == "/watch/gameserver" {
		s.serveWatch(w, r)
		return
	}
	out, err := s.serveREST(r)
	if err != nil {
		w.WriteHeader(gateway.HTTPStatusFromCode(status.Code(err)))
		out = status.Convert(err).Proto()
	}
	if text, err := toJSON.Marshal(out); err == nil {
		_, _ = w.Write(text)
	}
}

func (s *state) serveREST(r *http.Request) (proto.Message, error) {
	path, verb, _ := strings.Cut(r.Method+" "+r.URL.Path, ":")
	for _, c := range calls {
		if name, ok := strings.CutPrefix(path, c.rest); ok && verb == c.verb && (name != "") == strings.HasSuffix(c.rest, "/") {
			return c.method(r.Context(), s, func(in proto.Message) error {
				if err := decodeREST(r, name, in); err != nil {
					return status.Error(codes.InvalidArgument, strings.ToValidUTF8(err.Error(), "?"))
				}
				return nil
			})
		}
	}
	return nil, unimplemented(r.Method + " " + r.URL.EscapedPath())
}

// decodeREST fills in from r and the name in its path.
func decodeREST(r *http.Request, name string, in proto.Message) error {
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBody))
	if err != nil {
		return err
	}
	if len(bytes.TrimSpace(body)) == 0 {
		body = []byte("{}")
	}
	switch in := in.(type) {
	case *sdkpb.Item:
		err = fromJSON.Unmarshal(body, in)
		in.Name = name
	case *sdkpb.UpdateCounterRequest:
		in.Update = new(sdkpb.CounterUpdate)
		err = fromJSON.Unmarshal(body, in.Update)
		in.Update.Name = name
	case *sdkpb.UpdateListRequest:
		in.List = new(sdkpb.List)
		err = fromJSON.Unmarshal(body, in.List)
		in.List.Name, in.UpdateMask = name, maskOf(r, body)
	default:
		err = fromJSON.Unmarshal(body, in)
	}
	return err
}

// maskOf returns the update mask in r's query, or else the fields of a list that body has.
func maskOf(r *http.Request, body []byte) *fieldmaskpb.FieldMask {
	if paths := cmp.Or(r.URL.Query().Get("update_mask"), r.URL.Query().Get("updateMask")); paths != "" {
		return &fieldmaskpb.FieldMask{Paths: strings.Split(paths, ",")}
	}
	var fields map[string]json.RawMessage
	_ = json.Unmarshal(body, &fields) // the caller has parsed it
	mask := new(fieldmaskpb.FieldMask)
	for _, path := range []string{"capacity", "values"} {
		if fields[path] != nil {
			mask.Paths = append(mask.Paths, path)
		}
	}
	return mask
}

// serveWatch streams the game server as lines of JSON or, for Unreal Engine, as WebSocket messages.
func (s *state) serveWatch(w http.ResponseWriter, r *http.Request) {
	ctx, write := r.Context(), func(_ context.Context, line []byte) error {
		if _, err := w.Write(append(line, '\n')); err != nil {
			return err
		}
		return http.NewResponseController(w).Flush()
	}
	if r.Header.Get("Upgrade") != "" {
		conn, err := websocket.Accept(w, r, &websocket.AcceptOptions{InsecureSkipVerify: true}) // only the container reaches this port
		if err != nil {
			return // Accept has responded
		}
		defer conn.CloseNow() //nolint:errcheck // nobody is left to tell
		ctx, write = conn.CloseRead(ctx), func(ctx context.Context, line []byte) error { return conn.Write(ctx, websocket.MessageText, line) }
	}
	_ = s.watch(ctx, func(gs *sdkpb.GameServer) error { // it ends when the client leaves
		text, err := toJSON.Marshal(gs)
		if err != nil {
			return err
		}
		return write(ctx, append(append([]byte(`{"result":`), text...), '}'))
	})
}

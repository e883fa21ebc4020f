package trace

import (
	"bytes"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.opentelemetry.io/otel/attribute"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
)

// attributes returns the attributes of OpenTelemetry's semantic conventions for HTTP servers
// (https://opentelemetry.io/docs/specs/semconv/http/http-spans/), plus the request's route and
// replica. The query is omitted because it may hold secrets.
func attributes(s *Span) []attribute.KeyValue {
	path, _, _ := bytes.Cut(s.Path, []byte("?"))
	all := make([]attribute.KeyValue, 0, 24)
	if methods[string(s.Method)] {
		all = append(all, semconv.HTTPRequestMethodKey.String(string(s.Method)))
	} else {
		all = append(all, semconv.HTTPRequestMethodOther, semconv.HTTPRequestMethodOriginal(text(s.Method)))
	}
	all = append(all, semconv.URLScheme(s.Scheme), semconv.URLPath(text(path)), semconv.HTTPRoute(s.Template),
		semconv.NetworkProtocolVersion(s.Protocol), semconv.ClientAddress(s.Client.Addr().String()), semconv.ClientPort(int(s.Client.Port())))
	all = appendServer(all, text(s.Host))
	if len(s.Agent) > 0 {
		all = append(all, semconv.UserAgentOriginal(text(s.Agent)))
	}
	all = appendResponse(all, s)
	all = append(all, attribute.String("holdfast.app", s.App), attribute.String("holdfast.service", s.Service),
		attribute.String("holdfast.route", s.Route), attribute.Int("holdfast.tries", s.Tries))
	if s.Replica != "" {
		all = append(all, attribute.String("holdfast.replica", s.Replica), attribute.Int("holdfast.release", s.Release))
	}
	return all
}

// appendServer appends the server address and port from a Host header.
func appendServer(all []attribute.KeyValue, host string) []attribute.KeyValue {
	if host == "" {
		return all
	}
	if i := strings.LastIndexByte(host, ':'); i > strings.LastIndexByte(host, ']') {
		if port, err := strconv.ParseUint(host[i+1:], 10, 16); err == nil {
			all = append(all, semconv.ServerPort(int(port)))
		}
		host = host[:i]
	}
	return append(all, semconv.ServerAddress(strings.Trim(host, "[]")))
}

func appendResponse(all []attribute.KeyValue, s *Span) []attribute.KeyValue {
	all = append(all, semconv.HTTPRequestBodySize(int(s.In)), semconv.HTTPResponseBodySize(int(s.Out)))
	switch {
	case s.Status == 0: // the client was gone
		return append(all, semconv.ErrorTypeKey.String("client_gone"))
	case s.Status >= 500:
		all = append(all, semconv.ErrorTypeKey.String(strconv.Itoa(s.Status)))
	}
	return append(all, semconv.HTTPResponseStatusCode(s.Status))
}

// text converts b to valid UTF-8, as attributes require.
func text(b []byte) string {
	if utf8.Valid(b) {
		return string(b)
	}
	return strings.ToValidUTF8(string(b), "\ufffd")
}

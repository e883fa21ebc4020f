package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ErrorTypePrefix starts the type of every ErrorResponse. The name of the error's kind follows it.
const ErrorTypePrefix = "urn:holdfast:error:"

// Errors of Client.Exec and Client.ExecDetached.
var (
	// ErrNoProgram means that the replica has no such program. It matches holdfast.ErrNotFound.
	ErrNoProgram = holdfast.Errorf(holdfast.ErrNotFound, "no such program")
	// ErrNotExecutable means that the file exists but cannot be run. It matches holdfast.ErrInvalid.
	ErrNotExecutable = holdfast.Errorf(holdfast.ErrInvalid, "not executable")
)

// kinds maps error kinds to wire names and HTTP statuses. More specific kinds come first.
var kinds = []struct {
	kind   error
	name   string
	status int
}{
	{ErrNoProgram, "no-program", http.StatusNotFound},
	{ErrNotExecutable, "not-executable", http.StatusUnprocessableEntity},
	{holdfast.ErrInvalid, "invalid", http.StatusUnprocessableEntity},
	{holdfast.ErrNotFound, "not-found", http.StatusNotFound},
	{holdfast.ErrConflict, "conflict", http.StatusConflict},
	{holdfast.ErrForbidden, "forbidden", http.StatusForbidden},
	{holdfast.ErrUnavailable, "unavailable", http.StatusServiceUnavailable},
	{holdfast.ErrUnsupported, "unsupported", http.StatusNotImplemented},
}

// specificKinds is the number of leading entries in kinds that are more specific than package holdfast's kinds.
const specificKinds = 2

// ErrorResponse is the body of a failed request: an RFC 9457 problem.
type ErrorResponse struct {
	Type   string         `json:"type,omitempty"` // ErrorTypePrefix followed by the name of the error's kind
	Title  string         `json:"title,omitempty"`
	Status int            `json:"status,omitempty"`
	Detail string         `json:"detail,omitempty"`
	Errors []*ErrorDetail `json:"errors,omitempty"` // set when the request does not match its schema
}

// ErrorDetail is one schema violation in a request.
type ErrorDetail struct {
	Message  string `json:"message,omitempty"`
	Location string `json:"location,omitempty"` // for example "body.replicas"
}

// NewErrorResponse converts err to its wire form. It includes the text of internal errors, because all callers are
// authenticated.
func NewErrorResponse(err error) *ErrorResponse {
	for _, k := range kinds {
		if errors.Is(err, k.kind) {
			return &ErrorResponse{Type: ErrorTypePrefix + k.name, Title: http.StatusText(k.status), Status: k.status, Detail: err.Error()}
		}
	}
	const status = http.StatusInternalServerError
	return &ErrorResponse{Type: ErrorTypePrefix + "internal", Title: http.StatusText(status), Status: status, Detail: err.Error()}
}

// Err converts the response back to an error of its original kind.
func (m *ErrorResponse) Err() error {
	text := m.Detail
	for _, d := range m.Errors {
		if d != nil {
			text += "; " + detailText(d)
		}
	}
	if text == "" {
		text = strings.ToLower(http.StatusText(m.Status))
	}
	name := strings.TrimPrefix(m.Type, ErrorTypePrefix)
	for _, k := range kinds {
		if k.name == name {
			return holdfast.Errorf(k.kind, "%s", text)
		}
	}
	if name == "internal" {
		return errors.New(text)
	}
	return statusError(m.Status, text)
}

func detailText(d *ErrorDetail) string {
	if d.Location == "" {
		return d.Message
	}
	return d.Location + ": " + d.Message
}

// statusError returns the error for an HTTP status that came without a Holdfast problem type.
func statusError(status int, text string) error {
	if status == http.StatusBadRequest {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s", text)
	}
	for _, k := range kinds[specificKinds:] {
		if k.status == status {
			return holdfast.Errorf(k.kind, "%s", text)
		}
	}
	return errors.New(text)
}

// responseError decodes the error in a response with status 400 or above.
func responseError(resp *http.Response, body []byte) error {
	if !strings.HasPrefix(resp.Header.Get("Content-Type"), "application/problem+json") {
		// No API handler responded, so the agent lacks this operation.
		if resp.StatusCode == http.StatusNotFound || resp.StatusCode == http.StatusMethodNotAllowed {
			return holdfast.Errorf(holdfast.ErrUnsupported, "the agent does not support %s %s: it may be running a different version",
				resp.Request.Method, resp.Request.URL.Path)
		}
		return statusError(resp.StatusCode, fmt.Sprintf("the agent returned %s", resp.Status))
	}
	var m ErrorResponse
	if err := json.Unmarshal(body, &m); err != nil {
		return fmt.Errorf("read the agent's error (%s): %w", resp.Status, err)
	}
	if m.Status == 0 {
		m.Status = resp.StatusCode
	}
	return m.Err()
}

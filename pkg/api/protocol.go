package api

// Content types of request and response bodies that are not JSON.
const (
	ContentTypeTar         = "application/x-tar"        // files, volumes and images
	ContentTypeProgram     = "application/octet-stream" // a holdfast binary
	ContentTypeSessionDump = "application/x-ndjson"     // exported sessions
	ContentTypeBackup      = "application/zip"          // a decrypted cluster backup
)

// ForwardProtocol is the Upgrade header value of a port forward. After the 101 response the connection carries the raw TCP stream.
const ForwardProtocol = "holdfast-tcp/1"

// ErrorTrailer is the HTTP trailer that says why a cluster backup is incomplete.
const ErrorTrailer = "Holdfast-Error"

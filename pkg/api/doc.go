// Package api is the Go client for the Holdfast HTTP API. It also defines the API's wire types.
//
// Use [Dial] for the agent's Unix socket, or [NewClient] for any other transport. A response is a JSON document, a
// stream of JSON lines, or an upgraded connection (see [Protocol]). The agent describes all operations in an OpenAPI
// document at /openapi.json. Errors are RFC 9457 problems, which the client converts back to package holdfast's error
// kinds.
//
// This package imports only package holdfast and the standard library. The server is in internal/server.
package api

// Package server implements the HTTP API of an agent: handlers, access control, the audit log and the OpenAPI document.
// The wire types and the client are in package api.
//
// Handlers build views from the store's snapshot and commit the actions that package plan returns. The server also resolves
// the images of a deployment and decides the verdict on a rollout, so that all clients behave alike. Everything else goes
// through the interfaces in deps.go, which the daemon provides.
//
// May import api, package holdfast, and the packages below the services layer.
package server

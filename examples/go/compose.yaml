# An image built from a Go package, without a Dockerfile or registry. It contains one binary, built without cgo.
#
#   holdfast up -f examples/go/compose.yaml
#   holdfast config --explain -f examples/go/compose.yaml      # shows the image source
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: go
services:
  short:
    x-holdfast: {go: ../hello}
    ports: ["18002:8080"]
  long:
    x-holdfast:
      go:
        package: .
        dir: ../hello            # where `go build` runs
        flags: [-ldflags, -s -w]
        env: [GOFLAGS=-buildvcs=false]
    environment: {GREETING: built with flags}
    ports: ["18003:8080"]

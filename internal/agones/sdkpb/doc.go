// Package sdkpb has the messages of the Agones SDK protocol. To regenerate them, install Debian's protobuf-compiler and
// libprotobuf-dev, and run go install google.golang.org/protobuf/cmd/protoc-gen-go in this module.
package sdkpb

//go:generate protoc --go_out=. --go_opt=paths=source_relative agones.proto

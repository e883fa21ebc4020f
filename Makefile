# `make` lists the targets.

GO      ?= go
TOOL    := $(GO) tool -modfile=scripts/tools/go.mod
BIN     := bin/holdfast
VERSION := $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
# A client for macOS or Windows does not contain package daemon, so package main has its own stamp.
LDFLAGS := -s -w -X github.com/holdfast/holdfast/internal/daemon.Version=$(VERSION) -X main.version=$(VERSION)
export CGO_ENABLED = 0
# Tests that build programs use the same flags, so they share the build cache.
export GOFLAGS += -trimpath

# Debian packages for `make demo`, and the additional ones for `make test-e2e`.
DEMO_PACKAGES := mmdebstrap erofs-utils nftables iproute2 ca-certificates
TEST_PACKAGES := gcc libc6-dev libseccomp-dev crun runc podman buildah catatonit busybox-static nftables iptables \
	nginx-light libnginx-mod-stream apache2-bin haproxy wrk nghttp2-client postgresql curl tmux redis-server redis-tools \
	python3-redis python3-celery python3-rq php-cli php-redis nodejs chromium etcd-server apparmor openssh-server sudo procps qemu-system-x86 lz4 prometheus keepalived e2fsprogs rsync

.PHONY: help build release setup setup-test demo demo-down cluster cluster-down test test-e2e check fmt docs run

help: ## list the targets
	@grep -hE '^[a-z0-9%-]+:.*## ' $(firstword $(MAKEFILE_LIST)) | sed 's/:.*## /\t/' | expand -t 16

build: ## build the one binary into bin/
	$(GO) build -ldflags '$(LDFLAGS)' -o $(BIN) ./cmd/holdfast

release: build ## build archives, .deb packages and checksums into dist/; PUBLISH=1 uploads a tagged commit's as a draft release
	@command -v goreleaser >/dev/null || { echo 'this target needs GoReleaser 2.11 or newer: https://goreleaser.com/install'; exit 1; }
	@mkdir -p bin/completions
	@for shell in bash zsh fish; do $(BIN) completion $$shell >bin/completions/holdfast.$$shell || exit; done
	LDFLAGS='$(LDFLAGS)' REVISION=$$(git rev-list --count HEAD).g$$(git rev-parse --short HEAD) \
		goreleaser release --clean $(if $(PUBLISH),,--snapshot)

setup:
	@./scripts/install $(DEMO_PACKAGES)

setup-test:
	@./scripts/install $(DEMO_PACKAGES) $(TEST_PACKAGES)

# Passwords of the demo, generated on first use.
examples/arcade/secrets/%:
	@mkdir -p $(@D)
	@umask 077 && head -c 24 /dev/urandom | base64 >$@

demo: setup build examples/arcade/secrets/db_password examples/arcade/secrets/jwt_key ## deploy examples/arcade on this machine
	@$(BIN) up -f examples/arcade/compose.yaml
	@./scripts/demo-hints $(BIN)

demo-down: build ## remove the demo
	@./scripts/demo-down $(BIN)

cluster: build ## a cluster of 3 nodes on this machine, to play with and to break; DISK=4g allows disk faults
	@$(GO) build -o bin/cluster ./test/netlab/cluster
	@HOLDFAST_BIN=$(abspath $(BIN)) bin/cluster up $(if $(DISK),-disk $(DISK))

cluster-down: ## remove that cluster
	@bin/cluster down

# Most of these tests wait, so more packages run at once than there are cores.
test: ## run the fast tests: no root, no system packages
	$(GO) test -short -shuffle=on -vet=off -p $$(($$(getconf _NPROCESSORS_ONLN) * 2)) $$($(GO) list ./... | grep -vE '/test/(e2e|escape|netlab)')
	$(GO) test -C examples -short -shuffle=on -vet=off ./...

test-e2e: setup-test build ## run the tests that need root or real servers, and the concurrent ones with the race detector; ALL=1 adds their variants
	@test "$$(id -u)" = 0 || { echo 'make test-e2e needs root; make test does not'; exit 1; }
	./scripts/sweep
	./scripts/test-e2e

check: build ## run gofmt, golangci-lint (which includes go vet) and actionlint, and check dead code and the version stamp
	@test -z "$$(gofmt -l .)" || { gofmt -l .; echo 'run make fmt'; exit 1; }
	$(TOOL) golangci-lint run
	$(GO) vet -C examples ./...
	$(GO) run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
	@./scripts/deadcode
	@$(BIN) version --short | grep -qF '$(VERSION)' || { echo 'the binary lacks its version: check LDFLAGS in the Makefile'; exit 1; }

fmt: ## format all code
	gofmt -w .

docs: ## build the documentation site, and serve it on localhost:3000; needs micromamba and npm
	./scripts/site serve

run: ## list the long test suites and the benchmarks; SUITE=name runs one
	@$(MAKE) --no-print-directory -f test/suites.mk $(or $(SUITE),help)

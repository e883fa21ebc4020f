name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
          cache-dependency-path: "**/go.sum"
      - run: make check test
  e2e:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests install Debian's packages, and create namespaces and cgroups.
    container:
      image: golang:1.26-bookworm
      options: --privileged --cgroupns=host --init --shm-size=2g --volume /var/tmp:/tmp
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make test-e2e

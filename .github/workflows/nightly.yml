name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  faults:
    strategy:
      fail-fast: false
      matrix:
        target: [run SUITE=sim, run SUITE=chaos, run SUITE=faults, run SUITE=db-faults, test-e2e ALL=1]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests install Debian's packages, and create namespaces and cgroups.
    container:
      image: golang:1.26-bookworm
      options: --privileged --cgroupns=host --init --shm-size=2g --volume /var/tmp:/tmp
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }}

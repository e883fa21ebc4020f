# `make release` builds these into dist/. See "Releasing" in CONTRIBUTING.md.
version: 2
project_name: holdfast

builds:
  - main: ./cmd/holdfast
    env: [CGO_ENABLED=0]
    flags: [-trimpath]
    ldflags: ["{{ .Env.LDFLAGS }}"] # from the Makefile, so that every build is stamped alike
    targets: [linux_amd64, linux_arm64, darwin_amd64, darwin_arm64, windows_amd64]

archives:
  - name_template: "holdfast_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    formats: [tar.gz]
    format_overrides:
      - goos: windows
        formats: [zip]
    files:
      - LICENSE
      - README.md
      - CHANGELOG.md
      - src: bin/completions/*
        dst: completions

nfpms:
  - formats: [deb]
    file_name_template: "{{ .ConventionalFileName }}"
    maintainer: The Holdfast authors
    license: Apache-2.0
    section: admin
    description: |-
      Run stateless and stateful servers from a Compose file
      Holdfast runs the services of a Compose file as containers on one machine
      or a cluster. Start it with "holdfast agent install" or "holdfast node add".
    dependencies: [ca-certificates, e2fsprogs]
    recommends: [apparmor]
    suggests: [buildah, keepalived, mmdebstrap]
    contents:
      - {src: LICENSE, dst: /usr/share/doc/holdfast/copyright}
      - {src: bin/completions/holdfast.bash, dst: /usr/share/bash-completion/completions/holdfast}
      - {src: bin/completions/holdfast.zsh, dst: /usr/share/zsh/vendor-completions/_holdfast}
      - {src: bin/completions/holdfast.fish, dst: /usr/share/fish/vendor_completions.d/holdfast.fish}
    scripts:
      postinstall: scripts/deb/postinst
      preremove: scripts/deb/prerm
      postremove: scripts/deb/postrm

checksum:
  name_template: checksums.txt

snapshot:
  version_template: "{{ incpatch .Version }}-dev.{{ .Env.REVISION }}"

changelog:
  disable: true # CHANGELOG.md is written by hand

release:
  draft: true

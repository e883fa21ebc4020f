version: "2"
run:
  timeout: 20m
  build-tags: [site]
linters:
  default: none
  enable: [govet, staticcheck, errcheck, unused, misspell, ineffassign, bodyclose, errorlint, nolintlint]
  settings:
    errcheck:
      exclude-functions: [fmt.Fprint, fmt.Fprintf, fmt.Fprintln]
    staticcheck:
      # The default checks, without QF: those are an editor's refactorings, not findings.
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022]
  exclusions:
    rules:
      - path: _test\.go
        linters: [errcheck, bodyclose]
      # Durable writes check Sync and Close in internal/sys/durable. Elsewhere Close only releases a resource.
      - linters: [errcheck]
        text: 'Error return value of `[^`]*\bClose` is not checked'
      - linters: [errcheck]
        source: '^\s*defer os\.Remove(All)?\('
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
formatters:
  enable: [gofmt]

// Package compose loads Compose files into a holdfast.Deployment and the build sources of the
// images that are not in a registry.
//
// compose-go implements the Compose Specification's interpolation, merging, extends, include,
// profiles and env files. This package adds the following:
//
//   - Every key is honoured, noted as having no effect, or refused with its file and line. See Keys.
//   - All errors in a file are reported, not just the first.
//   - All defaults are filled in. See Defaults.
//   - Each service's kind is declared, or inferred with a reason.
//
// Within the module, it may import only package holdfast, internal/validate, internal/sys and
// internal/plan/autoscale.
package compose

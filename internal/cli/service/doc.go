// Package service implements the commands that change deployed services: scale, start, stop, restart, rm, and those that control a
// rollout.
package service

package replica

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// containerRow is a replica as docker compose ps would show it.
type containerRow struct {
	CreatedAt  string
	ExitCode   int
	Health     string
	ID         string
	Image      string
	Name       string
	Names      string
	Ports      string
	Project    string
	Publishers []publisher
	RunningFor string
	Service    string
	State      string
	Status     string
}

// publisher is a published port.
type publisher struct {
	URL           string
	TargetPort    int
	PublishedPort int
	Protocol      string
}

// containerStates are Docker's container states, and "unknown" for a replica on a dead node. A replica is in one of the first four.
var containerStates = []string{"created", "running", "exited", "unknown", "paused", "restarting", "removing", "dead"}

// ContainerState maps a replica's state to the docker compose equivalent.
func ContainerState(r api.ReplicaView) string {
	switch {
	case r.Status.State.Ended():
		return "exited"
	case r.Status.State == holdfast.Unknown:
		return "unknown"
	case r.Status.State.Before(holdfast.Starting):
		return "created"
	}
	return "running"
}

// check validates the flags and treats --filter as an alias for --status.
func (f *psFlags) check() error {
	if f.filter != "" {
		status, ok := strings.CutPrefix(f.filter, "status=")
		if !ok {
			return command.Usagef("--filter %s: want status=STATUS", f.filter)
		}
		f.status = append(f.status, status)
	}
	for _, s := range f.status {
		if !slices.Contains(containerStates, s) {
			return command.Usagef("--status %s: want created, running, exited or unknown", s)
		}
	}
	return nil
}

// onlyStatus drops replicas in other states, and services that have none left.
func onlyStatus(views []api.AppView, states []string) {
	for i := range views {
		for j := range views[i].Services {
			s := &views[i].Services[j]
			s.Replicas = slices.DeleteFunc(s.Replicas, func(r api.ReplicaView) bool { return !slices.Contains(states, ContainerState(r)) })
		}
		views[i].Services = slices.DeleteFunc(views[i].Services, func(s api.ServiceView) bool { return len(s.Replicas) == 0 })
	}
}

// containerName returns the docker compose container name for a replica's slot.
func containerName(s *api.ServiceView, r api.ReplicaView) string {
	return cmp.Or(s.ContainerName, fmt.Sprintf("%s-%s-%d", r.App, r.Service, r.Slot))
}

func newContainerRow(cli *command.CLI, s *api.ServiceView, r api.ReplicaView) containerRow {
	name, ports := containerName(s, r), holdfast.PortsInSlot(s.Ports, r.Slot)
	row := containerRow{
		CreatedAt: r.Created.String(), ID: r.ID, Image: output.ShortImage(s.Image), Name: name, Names: name, Ports: output.Ports(ports), Project: s.App,
		Publishers: []publisher{}, RunningFor: output.Age(cli.Now(), r.Created) + " ago", Service: s.Name, State: ContainerState(r),
	}
	for _, p := range ports {
		row.Publishers = append(row.Publishers, publisher{cmp.Or(p.HostIP, "0.0.0.0"), int(p.Target), int(p.Published), p.Protocol})
	}
	row.Health, row.Status = health(r, row.State, s.Probed, cli.Now())
	if row.State == "exited" {
		row.ExitCode = r.Status.ExitCode
	}
	return row
}

// health returns a replica's health and a human-readable status.
func health(r api.ReplicaView, state string, probed bool, now time.Time) (health, status string) {
	up := r.Status.Started
	if up.IsZero() {
		up = r.Created
	}
	switch {
	case state == "exited":
		return "", fmt.Sprintf("Exited (%d) %s ago", r.Status.ExitCode, output.Age(now, r.Status.Finished))
	case state == "created":
		return "", "Created"
	case state == "unknown":
		return "", "Unknown"
	case r.Status.Unhealthy:
		health = "unhealthy"
	case !probed:
		return "", "Up " + output.Age(now, up)
	case r.Status.Ready:
		health = "healthy"
	default:
		health = "starting"
	}
	return health, fmt.Sprintf("Up %s (%s)", output.Age(now, up), health)
}

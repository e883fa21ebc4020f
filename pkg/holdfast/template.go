package holdfast

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Placeholders holds the values of Swarm's template placeholders by name, such as ".Task.Slot". Templates are substituted and never
// executed, so a deployer cannot make a node run a loop.
type Placeholders map[string]string

var placeholder = regexp.MustCompile(`\{\{[^{}]*\}\}`)

// Expand replaces the placeholders that p knows. Other text stays, since it may be a template for the program in the container.
func (p Placeholders) Expand(text string) string {
	if !strings.Contains(text, "{{") {
		return text
	}
	return placeholder.ReplaceAllStringFunc(text, func(action string) string {
		if value, ok := p[strings.Join(strings.Fields(strings.Trim(action, "{}")), " ")]; ok {
			return value
		}
		return action
	})
}

// Placeholders returns the values that differ between the replicas of a service. n is r's node. The Compose loader expands the rest.
func (r *Replica) Placeholders(mode Mode, n *Node) Placeholders {
	slot, id := strconv.Itoa(r.Slot), r.ID[strings.LastIndex(r.ID, "-")+1:]
	if mode == Global { // as in Swarm
		slot = r.Node
	}
	return Placeholders{
		".Task.Slot": slot, ".Task.ID": id, ".Task.Name": r.App + "_" + r.Service + "." + slot + "." + id,
		".Node.ID": r.Node, ".Node.Hostname": n.Name,
		".Node.Platform.Architecture": cmp.Or(map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[n.Arch], n.Arch),
	}
}

// ExamplePlaceholders stands for any replica when a template is validated.
var ExamplePlaceholders = (&Replica{ID: "id", App: "app", Service: "service", Slot: 1, Node: "node"}).Placeholders(Replicated, &Node{Name: "node", Arch: "amd64"})

// PerReplica reports whether text has a placeholder that differs between replicas.
func PerReplica(text string) bool { return ExamplePlaceholders.Expand(text) != text }

// SlotVolume returns the key in App.Volumes of the volume that a slot has for a mount with PerSlot.
func SlotVolume(source string, slot int) string { return source + "#" + strconv.Itoa(slot) }

// VolumeKeys returns the keys of the named volumes that m stands for: its source, or with PerSlot one for each slot that volumes has.
func (m Mount) VolumeKeys(volumes map[string]Volume) (keys []string) {
	switch {
	case m.Type != "volume" || m.Source == "":
		return nil
	case !m.PerSlot:
		return []string{m.Source}
	}
	for slot := 1; volumes[SlotVolume(m.Source, slot)].Name != ""; slot++ {
		keys = append(keys, SlotVolume(m.Source, slot))
	}
	return keys
}

// VolumeSlots returns how many slots have all of their own volumes. limited is false if s has no mount with PerSlot.
func (s *Spec) VolumeSlots(volumes map[string]Volume) (n int, limited bool) {
	for _, m := range s.Mounts {
		if !m.PerSlot {
			continue
		}
		if has := len(m.VolumeKeys(volumes)); !limited || has < n {
			n, limited = has, true
		}
	}
	return n, limited
}

// InSlot returns s with the volumes of one slot in place of its mounts with PerSlot. The result may be s itself.
func (s *Spec) InSlot(slot int) *Spec {
	if !slices.ContainsFunc(s.Mounts, func(m Mount) bool { return m.PerSlot }) {
		return s
	}
	own := *s
	own.Mounts = slices.Clone(s.Mounts)
	for i, m := range own.Mounts {
		if m.PerSlot {
			own.Mounts[i].Source, own.Mounts[i].PerSlot = SlotVolume(m.Source, slot), false
		}
	}
	return &own
}

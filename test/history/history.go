// Package history records what clients did to keys of a session store, and says whether a store that does one thing after
// another could have answered so: whether it is linearizable (Herlihy and Wing, 1990). A write that was acknowledged and is
// lost, or was carried out twice, is not.
//
// May import porcupine and the standard library.
package history

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/anishathalye/porcupine"
)

// Kind of Op.
type Kind string

// Kinds of Op.
const (
	Get  Kind = "get"
	Set  Kind = "set"
	Incr Kind = "incr"
	Swap Kind = "swap" // sets Value if Want is there
)

// Op is what a client does to a key.
type Op struct {
	Kind             Kind
	Key, Value, Want string
}

// Command is the Redis command that does o.
func (o Op) Command() []string {
	switch o.Kind {
	case Set:
		return []string{"SET", o.Key, o.Value}
	case Incr:
		return []string{"INCR", o.Key}
	case Swap:
		return []string{"SET", o.Key, o.Value, "IFEQ", o.Want}
	}
	return []string{"GET", o.Key}
}

func (o Op) String() string { return strings.Join(o.Command(), " ") }

// History is what clients did. Safe for concurrent use.
type History struct {
	mu  sync.Mutex
	all []porcupine.Operation
}

// pending is the output of what has no answer yet. It may have been done, and may yet be.
const (
	pending = "?"
	never   = 1 << 62
)

// Begin notes that a client does o from a time on, and returns its number.
func (h *History) Begin(client int, o Op, at int64) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = append(h.all, porcupine.Operation{ClientId: client, Input: o, Call: at, Output: pending, Return: never})
	return len(h.all) - 1
}

// End notes what was answered: the value, "OK", or "" for nil.
func (h *History) End(n int, answer string, at int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all[n].Output, h.all[n].Return = answer, at
}

// Undone notes that an Op that had no answer was not done, and will not be.
func (h *History) Undone(n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	o := h.all[n].Input.(Op)
	h.all[n].Input = Op{Kind: Get, Key: o.Key}
}

// Counts returns how many Ops there are, and how many were answered.
func (h *History) Counts() (all, answered int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range h.all {
		if o.Output != pending {
			answered++
		}
	}
	return len(h.all), answered
}

// Check returns an error that shows the history of a key that is not linearizable, nil when there is none.
func (h *History) Check() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	byKey := map[string][]porcupine.Operation{}
	for _, o := range h.all {
		in := o.Input.(Op)
		if o.Output == pending && in.Kind == Get {
			continue // says nothing
		}
		byKey[in.Key] = append(byKey[in.Key], o)
	}
	for key, all := range byKey {
		if !porcupine.CheckOperations(model, all) {
			return fmt.Errorf("what was done to %q is not linearizable:\n%s", key, show(all))
		}
	}
	return nil
}

// show lists operations by when they began, one a line.
func show(all []porcupine.Operation) string {
	slices.SortFunc(all, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	var b strings.Builder
	for _, o := range all {
		until := "…"
		if o.Return != never {
			until = fmt.Sprint(o.Return)
		}
		fmt.Fprintf(&b, "  client %d, %d to %s: %s: %q\n", o.ClientId, o.Call, until, o.Input, o.Output)
	}
	return b.String()
}

// model is what one key may answer.
var model = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		value, in, out := state.(string), input.(Op), output.(string)
		answer := "OK"
		switch in.Kind {
		case Get:
			answer = value
		case Set:
			value = in.Value
		case Incr:
			n, _ := strconv.Atoi(value)
			value = strconv.Itoa(n + 1)
			answer = value
		case Swap:
			if value == in.Want {
				value = in.Value
			} else {
				answer = ""
			}
		}
		return out == pending || out == answer, value
	},
}

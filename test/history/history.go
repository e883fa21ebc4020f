// Package history records client operations on a session store and checks that they are
// linearizable (Herlihy and Wing, 1990). A history in which an acknowledged write is lost or
// applied twice is not.
//
// It may import porcupine and the standard library.
package history

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// Kind of Op.
type Kind string

// Kinds of Op.
const (
	Get  Kind = "get"
	Set  Kind = "set"
	Incr Kind = "incr"
	Swap Kind = "swap" // sets Value if the current value is Want
)

// Op is a client operation on a key.
type Op struct {
	Kind             Kind
	Key, Value, Want string
}

// Command returns the Redis command for o.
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

// History is a record of client operations. It is safe for concurrent use.
type History struct {
	mu  sync.Mutex
	all []porcupine.Operation
}

// pending is the output of an operation that has no response yet. It may have taken effect, or may
// still.
const (
	pending = "?"
	never   = 1 << 62
)

// Begin records that a client started o at the given time, and returns the operation's number.
func (h *History) Begin(client int, o Op, at int64) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = append(h.all, porcupine.Operation{ClientId: client, Input: o, Call: at, Output: pending, Return: never})
	return len(h.all) - 1
}

// End records the response: the value, "OK", or "" for nil.
func (h *History) End(n int, answer string, at int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all[n].Output, h.all[n].Return = answer, at
}

// Undone records that an Op without a response did not take effect and never will.
func (h *History) Undone(n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	o := h.all[n].Input.(Op)
	h.all[n].Input = Op{Kind: Get, Key: o.Key}
}

// Counts returns the number of Ops, and how many of them got a response.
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
			continue // carries no information
		}
		byKey[in.Key] = append(byKey[in.Key], o)
	}
	for key, all := range byKey {
		result := porcupine.CheckOperationsTimeout(model, settle(all), searchLimit)
		if result != porcupine.Ok {
			result = porcupine.CheckOperationsTimeout(model, all, searchLimit)
		}
		if result != porcupine.Ok {
			return fmt.Errorf("what was done to %q is not known to be linearizable (%s):\n%s", key, result, show(all))
		}
	}
	return nil
}

// searchLimit bounds the search for one key, whose time and memory are exponential in the number of pending writes.
const searchLimit = time.Minute

// settle returns the operations on one key with the likely outcome of each pending write: it took effect if another operation saw
// its value, and otherwise never. If the result is linearizable, so is all.
func settle(all []porcupine.Operation) (settled []porcupine.Operation) {
	read, counted, highest := map[string]bool{}, map[string]bool{}, 0
	for _, o := range all {
		in, out := o.Input.(Op), o.Output.(string)
		switch {
		case in.Kind == Incr:
			counted[out] = true
		case in.Kind == Get:
			read[out] = true
		case in.Kind == Swap && out == "OK":
			read[in.Want] = true
		}
		if n, err := strconv.Atoi(out); err == nil {
			highest = max(highest, n)
		}
	}
	count := 0
	for _, o := range all {
		switch in := o.Input.(Op); {
		case o.Output != pending:
		case in.Kind == Incr: // the earliest one explains the lowest count that no client was told
			for count++; counted[strconv.Itoa(count)]; {
				count++
			}
			if o.Output = strconv.Itoa(count); count > highest {
				continue
			}
		case read[in.Value]:
			o.Output = "OK"
		default:
			continue
		}
		settled = append(settled, o)
	}
	return settled
}

// show formats operations in start order, one per line.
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

// model is the sequential specification of one key.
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

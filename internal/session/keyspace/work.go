package keyspace

import (
	"fmt"
	"runtime/debug"
)

// The keyspaces of a node share a process, so the time and memory of a command are limited. A short
// command can name a large value many times, and a script or transaction can repeat that. Work is
// counted instead of measured, so that all replicas stop at the same point. Its unit is one byte of
// a reply. Work that is proportional to the arguments is free.
//
// A read fails when it exceeds maxWork. A write always completes, but its script or transaction
// stops after it. A batch stops after twice as much. It is a variable for tests.
var maxWork = 256 << 20

const (
	// TurnWork is the work after which other users of a lock or thread should get a turn.
	TurnWork = 1 << 20

	elementWork  = 8  // to visit a key or an element
	stepWork     = 8  // for a step of a script
	bytesPerWork = 16 // copied, hashed or compared
)

const (
	errWork      = "ERR the command needs too much time or memory: split it, or use SCAN"
	errBatchWork = "TRYAGAIN earlier commands of the keyspace took too much time"
	errInternal  = "ERR internal error, and the command may have been executed in part: see session.log"
)

// visit counts the work of examining an element of n bytes.
func (s *Space) visit(n int) { s.work += elementWork + n/bytesPerWork }

// Work returns the work of the last command.
func (s *Space) Work() int { return s.work }

// exhausted reports whether c, with its reply so far and the commands that contain it, exceeds
// maxWork.
func (c *Call) exhausted() bool { return c.s.work+len(c.Out)-c.replyAt > maxWork }

// run runs a command and counts its work. A panic only fails the command: it is in the log, so it
// would otherwise stop every replica, and again on each replay.
func (s *Space) run(c *Call) {
	if s.depth == 0 {
		s.work = 0
	}
	s.depth++
	c.replyAt = len(c.Out)
	defer func() {
		s.depth--
		if p := recover(); p != nil {
			c.Out = c.Out[:c.replyAt]
			c.fail(errInternal)
			if s.hooks.Panicked != nil {
				s.hooks.Panicked(fmt.Errorf("%s: %v\n%s", c.cmd.Name, p, debug.Stack()))
			}
		}
	}()
	c.db = s.db(c.DB, c.cmd.Write)
	c.cmd.run(c)
	s.work += len(c.Out) - c.replyAt
	if s.work > maxWork && !c.cmd.Write {
		c.Out = c.Out[:c.replyAt]
		c.fail(errWork)
	}
}

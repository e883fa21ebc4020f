package build

import (
	"bufio"
	"context"
	"errors"
	"io"
	"os/exec"
	"strings"
	"sync"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// tailLines is how much of a builder's output an error quotes.
const tailLines = 12

// run runs cmd and reports each line of its output as progress. On failure, the
// error quotes the last lines. Canceling ctx terminates cmd.
func (b *builder) run(ctx context.Context, cmd *exec.Cmd) (output []string, err error) {
	pr, pw := io.Pipe()
	cmd.Stderr = pw
	if cmd.Stdout == nil {
		cmd.Stdout = pw
	}
	var reading sync.WaitGroup
	reading.Go(func() { output = b.follow(pr) })
	err = runProcess(ctx, cmd)
	pw.Close()
	reading.Wait()
	if ctx.Err() != nil {
		return output, context.Cause(ctx)
	}
	return output, runError(cmd, err, output)
}

func runError(cmd *exec.Cmd, err error, output []string) error {
	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		return err
	}
	tail := output[max(0, len(output)-tailLines):]
	return holdfast.Errorf(holdfast.ErrInvalid, "%s: %w:\n  %s", cmd.Args[0], err, strings.Join(tail, "\n  "))
}

// follow reads lines up to the end of r.
func (b *builder) follow(r io.Reader) []string {
	const keep = 400
	var lines []string
	sc := bufio.NewScanner(r)
	sc.Buffer(nil, 1<<20)
	for sc.Scan() {
		line := strings.TrimRight(sc.Text(), " \r")
		if line == "" {
			continue
		}
		if lines = append(lines, line); len(lines) > keep {
			lines = lines[len(lines)-keep/2:]
		}
		b.report(line)
	}
	_, _ = io.Copy(io.Discard, r) // a line too long to scan must not block the program
	return lines
}

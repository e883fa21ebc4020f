package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// confirm prompts on the terminal and returns an error unless the user answers yes. It also fails
// if there is no terminal.
func (a *app) confirm(question string) error {
	return a.agree(question, "--force", "nothing was deleted")
}

// agree is like confirm, for a prompt that flag skips. If the user declines, the error text
// includes otherwise.
func (a *app) agree(question, flag, otherwise string) error {
	if !isTerminal(a.Stdin) {
		return usage("%s Cannot prompt, because standard input is not a terminal: use %s to skip the confirmation", question, flag)
	}
	fmt.Fprintf(a.Stderr, "%s [y/N] ", question)
	answer, err := bufio.NewReader(a.Stdin).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read the answer: %w", err)
	}
	if !slices.Contains([]string{"y", "yes"}, strings.ToLower(strings.TrimSpace(answer))) {
		return &exitError{exitFailed, otherwise}
	}
	return nil
}

package command

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/term"

	"github.com/holdfast/holdfast/internal/cli/output"
)

// Confirm prompts on the terminal and returns an error unless the user answers yes. It also fails
// if there is no terminal.
func (cli *CLI) Confirm(question string) error {
	return cli.Ask(question, "--force", "nothing was deleted")
}

// Ask is like Confirm, for a prompt that flag skips. If the user declines, the error's text is otherwise.
func (cli *CLI) Ask(question, flag, otherwise string) error {
	if !output.IsTerminal(cli.Stdin) {
		return Usagef("%s Cannot prompt, because standard input is not a terminal: use %s to skip the confirmation", question, flag)
	}
	fmt.Fprintf(cli.Stderr, "%s [y/N] ", question)
	answer, err := bufio.NewReader(cli.Stdin).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read the answer: %w", err)
	}
	if !slices.Contains([]string{"y", "yes"}, strings.ToLower(strings.TrimSpace(answer))) {
		return &ExitError{ExitFailed, otherwise}
	}
	return nil
}

// AskSecret reads a secret from the terminal. It restores the terminal if ctx ends first.
func (cli *CLI) AskSecret(ctx context.Context, prompt string) (string, error) {
	fd := int(cli.Stdin.(*os.File).Fd())
	state, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	fmt.Fprintf(cli.Stderr, "%s: ", prompt)
	defer fmt.Fprintln(cli.Stderr)
	var password []byte
	read := make(chan error, 1)
	go func() {
		var err error
		password, err = term.ReadPassword(fd)
		read <- err
	}()
	select {
	case err := <-read:
		return string(password), err
	case <-ctx.Done():
		return "", errors.Join(ctx.Err(), term.Restore(fd, state))
	}
}

package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	// tutorialFile matches a code block that has a title, which is the file's name.
	tutorialFile = regexp.MustCompile("(?ms)^```\\w+ title=\"([^\"]+)\"\n(.*?)^```$")
	// tutorialConsole matches a code block of commands and their output.
	tutorialConsole = regexp.MustCompile("(?ms)^```console\n(.*?)^```$")
	// columnPadding matches the space between table columns, whose width varies.
	columnPadding = regexp.MustCompile(` {2,}`)
)

// TestTutorial follows docs/start/first-app.md on one node. It writes the page's files, runs its
// commands and checks the output that the page shows, where "..." matches any text in a line.
func TestTutorial(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(filepath.Join(repository(t), "docs", "start", "first-app.md"))
	if err != nil {
		t.Fatal(err)
	}
	files := tutorialFile.FindAllStringSubmatch(string(page), -1)
	consoles := tutorialConsole.FindAllStringSubmatch(string(page), -1)
	if len(files) == 0 || len(consoles) == 0 {
		t.Fatalf("the page has %d files and %d console blocks", len(files), len(consoles))
	}
	if got, want := len(files)+len(consoles), strings.Count(string(page), "```")/2; got != want {
		t.Fatalf("%d of the page's %d code blocks are files or console blocks; the others would not be tested", got, want)
	}

	a := app{started(t), t.TempDir()}
	for _, file := range files {
		if err := os.WriteFile(filepath.Join(a.dir, file[1]), []byte(file[2]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	// Only ps is retried, because a killed replica is replaced asynchronously. Every other command,
	// curl included, must succeed the first time.
	toTranscript := strings.NewReplacer("...", "*", "$ holdfast ps", "~ holdfast ps")
	for _, console := range consoles {
		a.play(columnPadding.ReplaceAllString(toTranscript.Replace(console[1]), " * "))
	}
}

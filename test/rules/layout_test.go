package rules

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestOnlyTheDomainTypesAndTheClientArePublic(t *testing.T) {
	for _, p := range packages(t) {
		top, _, _ := strings.Cut(component(p.ImportPath), "/")
		private := slices.Contains([]string{"internal", "cmd", "test"}, top)
		if !private && p.ImportPath != domain && p.ImportPath != module+"/pkg/api" {
			t.Errorf("%s is public: move it under internal", p.ImportPath)
		}
	}
}

// scripts/test-e2e selects quarantined tests by name alone, so a second test of that name would never run.
func TestQuarantinedTestsExistOnceAndHaveAReason(t *testing.T) {
	list, err := os.ReadFile(root + "/test/quarantine.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(list)) {
		fields := strings.Fields(line)
		if len(fields) == 0 || line[0] == '#' {
			continue
		}
		if len(fields) < 3 {
			t.Errorf("quarantine.txt: %q: want PACKAGE TEST REASON", line)
			continue
		}
		if dirs := declaring(t, fields[1]); !slices.Equal(dirs, []string{filepath.Join(root, fields[0])}) {
			t.Errorf("quarantine.txt: %s must be declared in %s only, but is in %v", fields[1], fields[0], dirs)
		}
	}
}

// declaring returns the directories that declare a test.
func declaring(t *testing.T, test string) (dirs []string) {
	t.Helper()
	for _, p := range packages(t) {
		dir := filepath.Join(root, strings.TrimPrefix(p.ImportPath, module))
		files, err := filepath.Glob(dir + "/*_test.go")
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if strings.Contains(string(text), "\nfunc "+test+"(") {
				dirs = append(dirs, dir)
			}
		}
	}
	return dirs
}

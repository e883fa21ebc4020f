package rules

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// named matches what the documents write as code and what looks like a path of the repository.
var named = regexp.MustCompile("`((?:[a-z][a-zA-Z0-9_.-]*/)+[a-zA-Z0-9_.-]*|[A-Z]+\\.md|[a-z]+\\.go)`")

// link matches relative links of Markdown.
var link = regexp.MustCompile(`\]\(([^)#:]+)(?:#[^)]*)?\)`)

const root = "../.."

func documents(t *testing.T) []string {
	t.Helper()
	all, err := filepath.Glob(root + "/*.md")
	if err != nil {
		t.Fatal(err)
	}
	err = filepath.WalkDir(root+"/docs", func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".md") {
			all = append(all, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func exists(path string) bool {
	_, err := os.Stat(filepath.Join(root, path))
	return err == nil
}

func TestFilesNamedInDocumentsExist(t *testing.T) {
	for _, doc := range documents(t) {
		text, err := os.ReadFile(doc)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range named.FindAllStringSubmatch(string(text), -1) {
			top, _, _ := strings.Cut(m[1], "/")
			switch {
			case exists(m[1]):
			case strings.Contains(m[1], "/") && exists("internal/"+m[1]):
				t.Errorf("%s names %s: write internal/%[2]s", filepath.Base(doc), m[1])
			case strings.Contains(m[1], "/") && !exists(top): // a path on the user's machine, a URL or an image
			default:
				t.Errorf("%s names %s, which does not exist", filepath.Base(doc), m[1])
			}
		}
		for _, m := range link.FindAllStringSubmatch(string(text), -1) {
			if _, err := os.Stat(filepath.Join(filepath.Dir(doc), m[1])); err != nil {
				t.Errorf("%s links to %s, which does not exist", filepath.Base(doc), m[1])
			}
		}
	}
}

func TestMakeTargetsNamedInDocumentsExist(t *testing.T) {
	declares := func(file, target string) bool {
		text, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(text), "\n"+target+":")
	}
	command := regexp.MustCompile("(?m)(?:`|^\\s*)make (run SUITE=)?([a-z0-9-]+)(?:`|$| [A-Z#]| +#)")
	for _, doc := range documents(t) {
		text, err := os.ReadFile(doc)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range command.FindAllStringSubmatch(string(text), -1) {
			file, target := "Makefile", m[2]
			if m[1] != "" {
				file = "test/suites.mk"
			}
			if program, ok := strings.CutPrefix(target, "bench-"); ok && m[1] != "" && exists("test/bench/"+program) {
				continue
			}
			if !declares(file, target) {
				t.Errorf("%s names the target %s, which %s lacks", filepath.Base(doc), target, file)
			}
		}
	}
}

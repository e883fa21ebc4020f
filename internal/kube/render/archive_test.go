package render

import (
	"io/fs"
	"testing"
)

func FuzzReadArchive(f *testing.F) {
	f.Add(Tree{Files: []File{{Path: "sub/index.html", Data: []byte("text")}}}.Archive())
	f.Add(Tree{Files: []File{{Path: "../outside"}}}.Archive())
	f.Fuzz(func(t *testing.T, archive []byte) {
		for _, file := range readArchive(archive).Files {
			if file.Path != "" && !fs.ValidPath(file.Path) {
				t.Errorf("path %q", file.Path)
			}
		}
	})
}

package compose

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// fileMounts turns secrets and configs into Spec.Files.
func (e *entry) fileMounts() {
	for i, s := range e.c.Secrets {
		e.fileMount("secrets", i, types.FileReferenceConfig(s), secretDir)
	}
	for i, c := range e.c.Configs {
		e.fileMount("configs", i, types.FileReferenceConfig(c), configDir)
	}
}

func (e *entry) fileMount(key string, i int, ref types.FileReferenceConfig, dir string) {
	where := at(key, i)
	secret := key == "secrets"
	object, ok := e.fileObject(secret, ref.Source)
	if !ok {
		e.badItem(where, ref.Source, "%q is not declared under the top-level %s%s", ref.Source, key,
			didYouMean(ref.Source, e.fileNames(secret)))
		return
	}
	m := holdfast.FileMount{Name: ref.Source, Secret: secret, Mode: defaultFileMode, Target: cmp.Or(ref.Target, ref.Source)}
	if object.External {
		m.External = cmp.Or(object.Name, ref.Source)
	} else if data, ok := e.content(keyPath{key, ref.Source}, object, secret); ok {
		m.Digest = e.addFile(m.Name, data, secret).Digest
	} else {
		return
	}
	if !strings.HasPrefix(m.Target, "/") {
		m.Target = dir + m.Target
	}
	m.Target = path.Clean(m.Target)
	m.UID, m.GID = e.id(append(where, "uid"), ref.UID), e.id(append(where, "gid"), ref.GID)
	if ref.Mode != nil {
		m.Mode = uint32(*ref.Mode)
	} else if info, err := os.Stat(object.File); err == nil {
		m.Mode |= uint32(info.Mode()) & 0o111 // keep scripts executable
	}
	e.spec.Files = append(e.spec.Files, m)
}

// addFile adds content to the deployment. Gateways may read it if name starts with holdfast.GatewayFile.
func (l *loading) addFile(name string, data []byte, secret bool) *holdfast.FileRef {
	digest := fmt.Sprintf("sha256:%x", sha256.Sum256(data))
	l.contents[name+"\x00"+digest] = holdfast.File{App: l.project.Name, Name: name, Secret: secret, Digest: digest, Data: data}
	return &holdfast.FileRef{Name: name, Digest: digest}
}

func (e *entry) id(where []any, text string) int {
	if text == "" {
		return 0
	}
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		e.bad(where, "%q is not a number: user and group names cannot be resolved outside the image", text)
	}
	return int(n)
}

func (l *loading) fileObject(secret bool, name string) (types.FileObjectConfig, bool) {
	if secret {
		o, ok := l.project.Secrets[name]
		return types.FileObjectConfig(o), ok
	}
	o, ok := l.project.Configs[name]
	return types.FileObjectConfig(o), ok
}

func (l *loading) fileNames(secret bool) []string {
	if secret {
		return sortedKeys(l.project.Secrets)
	}
	return sortedKeys(l.project.Configs)
}

// content reads the content of a secret or config.
func (l *loading) content(in keyPath, o types.FileObjectConfig, secret bool) ([]byte, bool) {
	what := "config"
	if secret {
		what = "secret"
	}
	data, key, err := l.contentBytes(o)
	switch {
	case err != nil:
		l.invalid(in.at(key), "", "%s: %s", what, err)
		return nil, false
	case len(data) == 0 && o.File != "":
		l.note(in.at("file"), "", "is empty. It is read at deploy time: if a service in this file writes it, run `up` again afterwards")
	}
	validate.FileSize(l.rulesAt(in.at(key)), data, secret)
	return data, true
}

func (l *loading) contentBytes(o types.FileObjectConfig) (data []byte, key string, err error) {
	switch {
	case bool(o.External):
		return nil, "external", errors.New("a route cannot use an external one, because its content is checked when the file is loaded: use file or environment")
	case o.Environment != "":
		v, ok := l.env[o.Environment]
		if !ok {
			return nil, "environment", fmt.Errorf("environment variable %s is not set: export it, or write it into .env", o.Environment)
		}
		return []byte(v), "environment", nil
	case o.File != "":
		info, err := os.Stat(o.File)
		if err != nil {
			return nil, "file", fmt.Errorf("%s", missing("file", o.File, err))
		}
		if !info.Mode().IsRegular() {
			return nil, "file", fmt.Errorf("not a regular file: %s", displayName(o.File))
		}
		if info.Size() > 2*validate.MaxConfigBytes {
			return nil, "file", fmt.Errorf("%s is %d bytes: the limit is %d KiB; use a volume for larger files", displayName(o.File), info.Size(), validate.MaxConfigBytes>>10)
		}
		data, err := os.ReadFile(o.File)
		return data, "file", err
	}
	return []byte(o.Content), "content", nil
}

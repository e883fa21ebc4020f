// Package hub builds stand-ins for Docker Hub's official images, for tests on machines without
// registry access. The programs come from Debian. The entrypoints are our own and follow the
// official ones: they start as root and switch to the server's user, read passwords from files, and
// initialize a new database with a server that is only reachable inside the container.
//
// It may import internal/image/build, package holdfast and libraries.
package hub

import (
	"context"
	"embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/holdfast/holdfast/internal/image/build"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

//go:embed files
var files embed.FS

// group is a set of images that share a root file system, which is installed, sent and unpacked
// once.
type group struct {
	name   string
	from   holdfast.DebianSource
	images map[string]v1.Config
}

type set = map[string]struct{}

var environment = []string{
	"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/postgresql/15/bin", "LANG=C.UTF-8",
}

func servers(dir string) group {
	at := func(name string) string { return filepath.Join(dir, "files", name) }
	return group{
		name: "servers",
		from: holdfast.DebianSource{
			Packages: []string{"gettext-base", "gosu", "mariadb-backup", "mariadb-server", "nginx-light", "postgresql-15", "redis-server", "util-linux"},
			Users:    map[string]int{"mysql": 997, "nginx": 101, "postgres": 999, "redis": 998},
			Copy: map[string]string{
				"/hub": at(""), "/etc/nginx/nginx.conf": at("nginx.conf"), "/etc/nginx/conf.d/default.conf": at("default.conf"),
				"/etc/my.cnf": at("my.cnf"),
			},
			// Each node of a test unpacks the image. Half of it is PostgreSQL's optional JIT compiler, and tools that no test runs.
			Run: []string{
				"cd /usr/lib && rm -rf */libLLVM* */libz3* postgresql/*/lib/llvmjit* postgresql/*/lib/bitcode */perl/*/CORE */perl/*/auto/Encode",
				"cd /usr/bin && rm -f aria_* myisam* innochecksum perror replace resolve_stack_dump mariadb-conv mariadb-plugin mariadb-slap mariadb-waitpid",
				"rm -rf /usr/share/i18n",
			},
		},
		images: map[string]v1.Config{
			"mariadb:10.11": {
				Entrypoint: []string{"/hub/mariadb"}, Cmd: []string{"mariadbd"}, Env: append(environment, "MARIADB_VERSION=1:10.11.0"),
				ExposedPorts: set{"3306/tcp": {}}, Volumes: set{"/var/lib/mysql": {}},
			},
			"nginx:1.28": {
				Entrypoint: []string{"/hub/nginx"}, Cmd: []string{"nginx", "-g", "daemon off;"}, Env: environment,
				ExposedPorts: set{"80/tcp": {}}, StopSignal: "SIGQUIT",
			},
			"postgres:17": {
				Entrypoint: []string{"/hub/postgres"}, Cmd: []string{"postgres"}, Env: append(environment, "PGDATA=/var/lib/postgresql/data"),
				ExposedPorts: set{"5432/tcp": {}}, Volumes: set{"/var/lib/postgresql/data": {}}, StopSignal: "SIGINT",
			},
			"redis:8": {
				Entrypoint: []string{"/hub/redis"}, Cmd: []string{"redis-server"}, Env: environment,
				ExposedPorts: set{"6379/tcp": {}}, Volumes: set{"/data": {}}, WorkingDir: "/data",
			},
		},
	}
}

// python includes the pip dependencies of examples/postcards, so that pip needs no network.
var python = group{
	name: "python",
	from: holdfast.DebianSource{
		Packages: []string{
			"gunicorn", "passwd", "python-is-python3", "python3-flask", "python3-pip", "python3-psycopg", "python3-redis", "python3-websockets",
		},
		Run: []string{
			"ldconfig", // psycopg looks for the C library there
			"python3 -m compileall -q /usr/lib/python3 /usr/lib/python3.*",
			// Debian's psycopg includes the C library, which pip knows as a separate package of
			// this name.
			`version=$(python3 -c 'from importlib.metadata import version; print(version("psycopg"))')
			cd /usr/lib/python3/dist-packages
			mkdir psycopg_binary-$version.dist-info
			printf 'Metadata-Version: 2.1\nName: psycopg-binary\nVersion: %s\n' $version >psycopg_binary-$version.dist-info/METADATA`,
		},
	},
	images: map[string]v1.Config{
		"python:3.13-slim": {Cmd: []string{"python3"}, Env: append(environment, "PIP_BREAK_SYSTEM_PACKAGES=1", "PIP_DISABLE_PIP_VERSION_CHECK=1")},
	},
}

// Save writes all images to a file under dir in docker save format, and returns its path. Installed
// packages are cached in cache, the CacheDir of build.Options.
func Save(ctx context.Context, cache, dir string) (string, error) {
	return save(ctx, cache, dir, servers(dir), python)
}

// SaveServers is like Save without the Python image.
func SaveServers(ctx context.Context, cache, dir string) (string, error) {
	return save(ctx, cache, dir, servers(dir))
}

// SavePostgres is like Save for the one image postgres:18, whose server is the installation at prefix, such as a conda
// environment. It has the data directory and volume of the official image of that version.
func SavePostgres(ctx context.Context, cache, dir, prefix string) (string, error) {
	return save(ctx, cache, dir, group{
		name: "postgres",
		from: holdfast.DebianSource{
			Packages: []string{"gosu", "util-linux"}, Users: map[string]int{"postgres": 999},
			Copy: map[string]string{"/hub": filepath.Join(dir, "files"), prefix: prefix},
		},
		images: map[string]v1.Config{"postgres:18": {
			Entrypoint: []string{"/hub/postgres"}, Cmd: []string{"postgres"}, StopSignal: "SIGINT",
			Env:          []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin:" + prefix + "/bin", "LANG=C.UTF-8", "PGDATA=/var/lib/postgresql/18/docker"},
			ExposedPorts: set{"5432/tcp": {}}, Volumes: set{"/var/lib/postgresql": {}},
		}},
	})
}

// SaveMySQL is like SavePostgres for the image mysql:8.4.
func SaveMySQL(ctx context.Context, cache, dir, prefix string) (string, error) {
	return save(ctx, cache, dir, group{
		name: "mysql",
		from: holdfast.DebianSource{
			Packages: []string{"gosu", "util-linux"}, Users: map[string]int{"mysql": 999},
			Copy: map[string]string{"/hub": filepath.Join(dir, "files"), "/etc/my.cnf": filepath.Join(dir, "files", "my.cnf"), prefix: prefix},
		},
		images: map[string]v1.Config{"mysql:8.4": {
			Entrypoint: []string{"/hub/mysql"}, Cmd: []string{"mysqld"},
			Env:          []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin:" + prefix + "/bin", "LANG=C.UTF-8", "MYSQL_VERSION=8.4.0-1.el9"},
			ExposedPorts: set{"3306/tcp": {}}, Volumes: set{"/var/lib/mysql": {}},
		}},
	})
}

func save(ctx context.Context, cache, dir string, groups ...group) (string, error) {
	if err := writeFiles(dir); err != nil {
		return "", err
	}
	images := map[name.Reference]v1.Image{}
	for _, g := range groups {
		base, err := g.install(ctx, cache, filepath.Join(dir, g.name))
		if err != nil {
			return "", fmt.Errorf("install what %s has: %w", g.name, err)
		}
		for as, config := range g.images {
			tag, err := name.NewTag(as)
			if err != nil {
				return "", err
			}
			if images[tag], err = mutate.Config(base, config); err != nil {
				return "", err
			}
		}
	}
	saved := filepath.Join(dir, "images.tar")
	return saved, tarball.MultiRefWriteToFile(saved, images)
}

// writeFiles writes the embedded files under dir and makes the programs executable.
func writeFiles(dir string) error {
	if err := os.CopyFS(dir, files); err != nil {
		return err
	}
	all, err := filepath.Glob(filepath.Join(dir, "files", "*"))
	for _, file := range all {
		if err == nil {
			err = os.Chmod(file, 0o755)
		}
	}
	return err
}

// install returns the group's base image. Its layers are read from dir.
func (g group) install(ctx context.Context, cache, dir string) (v1.Image, error) {
	built, err := build.Build(ctx, holdfast.ImageSource{Ref: "holdfast.local/hub/" + g.name, Debian: &g.from}, build.Options{CacheDir: cache})
	if err != nil {
		return nil, err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}
	if out, err := exec.CommandContext(ctx, "tar", "-C", dir, "-xf", built.Path).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%w: %s", err, out)
	}
	index, err := layout.ImageIndexFromPath(dir)
	if err != nil {
		return nil, err
	}
	list, err := index.IndexManifest()
	if err != nil {
		return nil, err
	}
	return index.Image(list.Manifests[0].Digest)
}

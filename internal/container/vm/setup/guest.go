//go:build linux

package setup

import (
	"bytes"
	"context"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/holdfast/holdfast/internal/container/vm"
	"github.com/holdfast/holdfast/internal/container/vm/guest"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// modules are loaded in every guest, unless they are built in.
var modules = []string{"virtio_mmio", "virtio_rng", "virtio_console", "virtio_blk", "virtio_net", "virtio_balloon", "virtiofs", "erofs", "ext4", "overlay", "tcp_diag"}

// initScript is the initramfs' first process. Holdfast's binary comes from the share, so that the guest holds only the pages that it uses,
// and an upgrade needs no new initramfs.
const initScript = `#!/busybox sh
set -e
for module in /*.ko; do /busybox insmod "$module"; done
/busybox mkdir /share
/busybox mount -t virtiofs share /share
/busybox mkdir /share/dev
/busybox mount -t devtmpfs dev /share/dev
exec /busybox switch_root /share /bin/holdfast ` + guest.Command + "\n"

// buildGuest writes the kernel and the initramfs to dir, and returns the kernel's release.
func (cfg Config) buildGuest(ctx context.Context, work string, dir vm.Dir) (release string, _ error) {
	root := filepath.Join(work, "packages")
	if err := cfg.unpackGuest(ctx, work, root); err != nil {
		return "", err
	}
	files, err := index(root)
	if err != nil {
		return "", err
	}
	kernel, err := cfg.extractKernel(ctx, files.kernel)
	if err != nil {
		return "", fmt.Errorf("extract %s: %w", filepath.Base(files.kernel), err)
	}
	if err := durable.WriteMode(dir.Kernel(), kernel, 0o644); err != nil {
		return "", err
	}
	initramfs, err := cfg.buildInitramfs(ctx, filepath.Join(work, "initramfs"), files)
	if err != nil {
		return "", fmt.Errorf("build initramfs: %w", err)
	}
	return strings.TrimPrefix(filepath.Base(files.kernel), "vmlinuz-"), durable.WriteMode(dir.Initramfs(), initramfs, 0o644)
}

// packageFiles are the paths of what the guest needs from the unpacked packages.
type packageFiles struct {
	kernel, busybox string
	modules         map[string]string // by name; "" if it is built in, or already in the initramfs
}

func index(root string) (packageFiles, error) {
	files := packageFiles{modules: map[string]string{}}
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || !d.Type().IsRegular():
		case strings.HasPrefix(d.Name(), "vmlinuz-"):
			files.kernel = path
		case strings.HasSuffix(path, "/bin/busybox"):
			files.busybox = path
		case strings.Contains(d.Name(), ".ko"):
			files.modules[moduleName(path)] = path
		case d.Name() == "modules.builtin":
			var list []byte
			list, err = os.ReadFile(path)
			for module := range strings.FieldsSeq(string(list)) {
				files.modules[moduleName(module)] = ""
			}
		}
		return err
	})
	if err == nil && (files.kernel == "" || files.busybox == "") {
		err = holdfast.Errorf(holdfast.ErrInvalid, "--package: name a kernel, its modules and busybox-static")
	}
	return files, err
}

func moduleName(path string) string {
	name, _, _ := strings.Cut(filepath.Base(path), ".ko")
	return strings.ReplaceAll(name, "-", "_")
}

// extractKernel returns the ELF file inside a bzImage, which QEMU boots without a decompression step. The offsets are from
// Documentation/arch/x86/boot.rst in Linux.
func (cfg Config) extractKernel(ctx context.Context, path string) ([]byte, error) {
	const setupSects, signature, payloadOffset, payloadLength, sizeSuffix = 0x1f1, 0x202, 0x248, 0x24c, 4
	image, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if len(image) < payloadLength+4 || !bytes.HasPrefix(image[signature:], []byte("HdrS")) {
		return nil, errors.New("it is not an x86 kernel")
	}
	start := (int(image[setupSects])+1)*512 + int(binary.LittleEndian.Uint32(image[payloadOffset:]))
	end := start + int(binary.LittleEndian.Uint32(image[payloadLength:])) - sizeSuffix
	if end < start || end > len(image) {
		return nil, errors.New("it is truncated")
	}
	return cfg.decompress(ctx, image[start:end])
}

// decompress returns the ELF file in data, which may be compressed.
func (cfg Config) decompress(ctx context.Context, data []byte) ([]byte, error) {
	if bytes.HasPrefix(data, []byte(elf.ELFMAG)) {
		return data, nil
	}
	for _, format := range []struct{ magic, program, pkg string }{
		{"\x02\x21\x4c\x18", "lz4", "lz4"}, {"\xfd7zXZ", "xz", "xz-utils"}, {"\x28\xb5\x2f\xfd", "zstd", "zstd"},
	} {
		if !bytes.HasPrefix(data, []byte(format.magic)) {
			continue
		}
		if _, err := exec.LookPath(format.program); err != nil {
			if err := cfg.install(ctx, format.pkg); err != nil {
				return nil, err
			}
		}
		return run(ctx, "", data, format.program, "-dc")
	}
	return nil, errors.New("it is not compressed with lz4, xz or zstd")
}

// buildInitramfs assembles the archive's files in dir. The modules' names sort in the order in which they must be loaded.
func (cfg Config) buildInitramfs(ctx context.Context, dir string, files packageFiles) ([]byte, error) {
	ordered, err := cfg.readModules(ctx, files, modules)
	if err != nil {
		return nil, err
	}
	busybox, err := os.ReadFile(files.busybox)
	if err != nil {
		return nil, err
	}
	content := map[string][]byte{"init": []byte(initScript), "busybox": busybox}
	for i, module := range ordered {
		content[fmt.Sprintf("%02d.ko", i)] = module
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	var names []byte
	for name, data := range content {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o700); err != nil {
			return nil, err
		}
		names = fmt.Appendln(names, name)
	}
	return run(ctx, dir, names, files.busybox, "cpio", "-o", "-H", "newc")
}

// readModules returns the named modules, each after its dependencies. It skips those that an earlier call has returned.
func (cfg Config) readModules(ctx context.Context, files packageFiles, names []string) (ordered [][]byte, _ error) {
	for _, name := range names {
		path, known := files.modules[moduleName(name)]
		if !known {
			return nil, holdfast.Errorf(holdfast.ErrUnsupported, "the guest kernel lacks the module %s", name)
		}
		if path == "" {
			continue
		}
		files.modules[moduleName(name)] = ""
		module, err := os.ReadFile(path)
		if err == nil {
			module, err = cfg.decompress(ctx, module)
		}
		if err != nil {
			return nil, fmt.Errorf("read module %s: %w", name, err)
		}
		_, info, _ := bytes.Cut(module, []byte("\x00depends=")) // in the section .modinfo
		list, _, _ := bytes.Cut(info, []byte{0})
		needed, err := cfg.readModules(ctx, files, strings.Fields(strings.ReplaceAll(string(list), ",", " ")))
		if err != nil {
			return nil, err
		}
		ordered = append(append(ordered, needed...), module)
	}
	return ordered, nil
}

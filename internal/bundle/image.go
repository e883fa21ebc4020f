package bundle

import (
	"archive/tar"
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"
)

// MaxInline is the size of the largest bundle that needs no image. Members keep those of all retained releases in memory.
const MaxInline = 128 << 10

// imageFile is the only file in a bundle's image.
const imageFile = "bundle"

// Image returns a root file system tar that holds the encrypted bundle, and its key. The key is the bundle's hash, so equal
// files give equal images, and no key encrypts two texts. The image's digest in the release authenticates it.
func Image(bundle []byte) (rootfs, key []byte, err error) {
	sum := sha256.Sum256(bundle)
	encrypted, err := crypt(bytes.NewReader(bundle), sum[:])
	if err != nil {
		return nil, nil, err
	}
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	if err := w.WriteHeader(&tar.Header{Name: imageFile, Mode: 0o600, Size: int64(len(bundle))}); err != nil {
		return nil, nil, err
	}
	_, err = io.Copy(w, encrypted)
	err = errors.Join(err, w.Close())
	return out.Bytes(), sum[:], err
}

// UnpackImage is Unpack for the bundle in an untrusted image, whose files are in the directory rootfs.
func UnpackImage(rootfs string, key []byte, dir string, modified time.Time) error {
	name := filepath.Join(rootfs, imageFile)
	if info, err := os.Lstat(name); err != nil || !info.Mode().IsRegular() {
		return errors.New("the image holds no project files")
	}
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	bundle, err := crypt(f, key)
	if err != nil {
		return err
	}
	return Unpack(bundle, dir, modified)
}

// crypt encrypts or decrypts r with AES-CTR.
func crypt(r io.Reader, key []byte) (io.Reader, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.StreamReader{S: cipher.NewCTR(block, make([]byte, aes.BlockSize)), R: r}, nil
}

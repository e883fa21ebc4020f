package objstore

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// bucket is a Store below a prefix of an S3 bucket.
type bucket struct {
	client   *minio.Client
	name     string
	prefix   string // "" or ends with a slash
	partSize uint64
}

// parseCredentials reads Options.Credentials. The first value of each key counts. The error never quotes the text.
func parseCredentials(text string) (*credentials.Credentials, error) {
	values := map[string]string{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimPrefix(line, "export "), "=")
		if key = strings.ToUpper(strings.TrimSpace(key)); values[key] == "" {
			values[key] = strings.Trim(strings.TrimSpace(value), `"'`)
		}
	}
	id, secret := values["AWS_ACCESS_KEY_ID"], values["AWS_SECRET_ACCESS_KEY"]
	if id == "" || secret == "" {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "S3 needs credentials with AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…")
	}
	return credentials.NewStaticV4(id, secret, values["AWS_SESSION_TOKEN"]), nil
}

func openBucket(d holdfast.Destination, opt Options) (Store, error) {
	creds, err := parseCredentials(opt.Credentials)
	if err != nil {
		return nil, err
	}
	transport, err := minio.DefaultTransport(!d.Insecure)
	if err != nil {
		return nil, err
	}
	if !d.Insecure && len(opt.Roots) > 0 {
		roots, err := x509.SystemCertPool()
		if err != nil {
			return nil, err
		}
		roots.AppendCertsFromPEM(opt.Roots)
		transport.TLSClientConfig.RootCAs = roots
	}
	client, err := minio.New(d.Host, &minio.Options{Creds: creds, Secure: !d.Insecure, Region: d.Region, Transport: transport, MaxRetries: 3})
	const maxParts = 9000 // S3 allows 10,000; one is held in memory
	return bucket{client, d.Bucket, strings.TrimPrefix(d.Path+"/", "/"), max(16<<20, opt.Largest/maxParts)}, err
}

func (b bucket) failed(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s s3://%s: %w", verb, path.Join(b.name, b.prefix, name), err)
}

func (b bucket) Put(ctx context.Context, name string, fill func(io.Writer) error) error {
	r, w := io.Pipe()
	filled := make(chan error, 1)
	go func() {
		err := fill(w)
		if err != nil { // the client would take an error that wraps io.EOF or io.ErrUnexpectedEOF for the end of the object
			w.CloseWithError(errors.New("aborted"))
		}
		w.Close()
		filled <- err
	}()
	_, err := b.client.PutObject(ctx, b.name, b.prefix+name, r, -1, minio.PutObjectOptions{PartSize: b.partSize, SendContentMd5: true})
	r.Close()
	if cause := <-filled; cause != nil && (err == nil || !errors.Is(cause, io.ErrClosedPipe) && strings.Contains(err.Error(), "aborted")) {
		return cause
	}
	return b.failed("write", name, err)
}

func (b bucket) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	body, _, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+name, minio.GetObjectOptions{})
	return body, b.failed("read", name, err)
}

func (b bucket) List(ctx context.Context, dir string) (all []Object, _ error) {
	for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix + strings.TrimPrefix(dir+"/", "/"), Recursive: true}) {
		if o.Err != nil {
			return nil, b.failed("list", dir, o.Err)
		}
		all = append(all, Object{strings.TrimPrefix(o.Key, b.prefix), o.Size})
	}
	return all, ctx.Err() // cancellation ends the listing without an error
}

func (b bucket) Delete(ctx context.Context, name string) error {
	return b.failed("delete", name, b.client.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{}))
}

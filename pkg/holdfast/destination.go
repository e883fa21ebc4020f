package holdfast

import (
	"cmp"
	"net/url"
	"path"
	"strings"
)

// Destination is where backups are stored: a directory, or a folder in an S3 bucket.
type Destination struct {
	Bucket   string // "" for a directory
	Path     string // absolute for a directory; without outer slashes in a bucket
	Host     string // of the S3 service, with an optional port
	Insecure bool   // the service uses plain HTTP
	Region   string // "" to ask the service
}

// ParseDestination parses an absolute path, or s3://BUCKET[/FOLDER][?endpoint=URL][&region=NAME]. The default endpoint is
// Amazon's. It returns ErrInvalid for anything else, without quoting text, which may contain a password.
func ParseDestination(text string) (Destination, error) {
	if path.IsAbs(text) {
		return Destination{Path: path.Clean(text)}, nil
	}
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "s3" || u.Host == "" || u.Port() != "" || u.User != nil || u.Fragment != "" {
		return Destination{}, Errorf(ErrInvalid, "must be an absolute path, or s3://BUCKET/FOLDER with optional ?endpoint=URL&region=NAME")
	}
	query, err := url.ParseQuery(u.RawQuery)
	endpoint, region := cmp.Or(query.Get("endpoint"), "https://s3.amazonaws.com"), query.Get("region")
	query.Del("endpoint")
	if query.Del("region"); err != nil || len(query) > 0 {
		return Destination{}, Errorf(ErrInvalid, "takes only the parameters endpoint and region")
	}
	service, err := url.Parse(endpoint)
	if err != nil || service.Host == "" || service.Scheme != "http" && service.Scheme != "https" || strings.TrimSuffix(endpoint, "/") != service.Scheme+"://"+service.Host {
		return Destination{}, Errorf(ErrInvalid, "needs an endpoint such as https://s3.example.com:9000, without a path")
	}
	return Destination{Bucket: u.Host, Path: path.Clean("/" + u.Path)[1:], Host: service.Host, Insecure: service.Scheme == "http", Region: region}, nil
}

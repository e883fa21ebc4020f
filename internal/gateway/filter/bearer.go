package filter

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/token"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// bearer finds and verifies a request's token.
type bearer struct {
	*token.Verifier
	header, cookie, query string
}

func newBearer(j *holdfast.JWTAuth, opt Options) (*bearer, error) {
	keys, err := keysOf(j, opt)
	if err != nil {
		return nil, err
	}
	cfg := token.Config{
		Issuer: j.Issuer, Audience: j.Audience, Algorithms: j.Algorithms, Leeway: time.Duration(j.Leeway), Keys: keys, Now: opt.Now,
		Session: opt.SessionClaim,
	}
	for _, c := range j.Claims {
		cfg.Claims = append(cfg.Claims, token.Claim{Name: c.Claim, Header: http.CanonicalHeaderKey(c.Header)})
	}
	v, err := token.New(cfg)
	if err != nil {
		return nil, err
	}
	b := &bearer{v, http.CanonicalHeaderKey(j.Header), j.Cookie, j.Query}
	if b.header+b.cookie+b.query == "" {
		b.header = "Authorization"
	}
	return b, nil
}

func keysOf(j *holdfast.JWTAuth, opt Options) (token.Keys, error) {
	ref, parse := j.KeySet, token.ParseSet
	if j.Secret != nil {
		ref, parse = j.Secret, token.Secret
	}
	if ref == nil {
		log := opt.Log
		if log == nil {
			log = slog.New(slog.DiscardHandler)
		}
		client := opt.Client
		if client == nil {
			client = http.DefaultClient
		}
		if j.Service != "" && opt.Service != nil {
			client = &http.Client{Transport: opt.Service(j.Service, j.Port)}
		}
		return token.NewRemote(j.Issuer, j.URL, client, log, opt.Now), nil
	}
	data, ok := opt.File(*ref)
	if !ok {
		return nil, fmt.Errorf("the content of %s is missing", ref.Name)
	}
	return parse(data)
}

// check verifies r's token, sets r.Claim to its session claim, and returns the header fields to
// set.
func (b *bearer) check(ctx context.Context, r *message.Request) ([]token.Field, error) {
	text, err := b.find(r)
	if err != nil {
		return nil, err
	}
	id, err := b.Verify(ctx, text)
	if err != nil {
		return nil, err
	}
	r.Claim = id.Session
	return id.Fields, nil
}

// find returns the request's token: the header's, else the cookie's, else the query's.
func (b *bearer) find(r *message.Request) (string, error) {
	if b.header != "" {
		values := r.Header.Values(b.header)
		switch text, ok := bearerIn(values, b.header != "Authorization"); {
		case len(values) > 1:
			return "", errTwice
		case ok:
			return text, nil
		}
	}
	if b.cookie != "" {
		if value := r.Cookie(b.cookie); value != "" {
			return value, nil
		}
	}
	if b.query != "" {
		if values := r.QueryValues(b.query); len(values) > 1 {
			return "", errTwice
		} else if len(values) == 1 {
			return values[0], nil
		}
	}
	return "", errNoCredentials
}

// bearerIn returns the token in the first of values. If bare is true, the "Bearer" prefix is
// optional.
func bearerIn(values []string, bare bool) (string, bool) {
	if len(values) == 0 {
		return "", false
	}
	scheme, text, ok := strings.Cut(values[0], " ")
	if ok && strings.EqualFold(scheme, "Bearer") {
		return strings.TrimLeft(text, " "), true
	}
	return values[0], bare
}

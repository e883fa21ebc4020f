package notify

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const postTimeout = 10 * time.Second

// Test sends a test message to url. Its error contains no part of url.
func (n Notifier) Test(ctx context.Context, url string) error {
	return n.post(ctx, url, api.WebhookMessage{Text: "Test message from Holdfast cluster " + n.Cluster, Cluster: n.Cluster, Alerts: []holdfast.Notification{}})
}

// escape disables Slack's links and mentions. The zero-width space does the same for receivers that expand a plain @channel.
var escape = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;", "@", "@\u200b", "\n", " ").Replace

func (n Notifier) message(batch []holdfast.Notification) api.WebhookMessage {
	var text strings.Builder
	for _, a := range batch {
		summary := "`" + escape(strings.ReplaceAll(a.Summary, "`", "'")) + "`" // as code, so that an app's output is not read as markup
		if a.Status == holdfast.AlertResolved {
			fmt.Fprintf(&text, "*[resolved] %s* was: %s\n", a.Name, summary)
		} else {
			fmt.Fprintf(&text, "*[%s] %s* %s\n%s\n", a.Severity, a.Name, summary, escape(a.Advice))
		}
	}
	return api.WebhookMessage{Text: text.String() + "Holdfast cluster " + n.Cluster, Cluster: n.Cluster, Alerts: batch}
}

// post follows no redirect, and ignores the response's text, which may repeat the URL.
func (n Notifier) post(ctx context.Context, url string, m api.WebhookMessage) error {
	body, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode the message: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, postTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return errors.New("the URL is invalid")
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "holdfast")
	client := http.Client{Transport: n.Transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	resp, err := client.Do(req)
	if err != nil {
		return withoutURL(err)
	}
	resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("the receiver responded with status %d", resp.StatusCode)
	}
	return nil
}

// withoutURL describes a failed request in fixed words. The errors of net/http quote the URL or its host.
func withoutURL(err error) error {
	var errno syscall.Errno
	switch {
	case errors.As(err, new(*net.DNSError)):
		return errors.New("the host name does not resolve")
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return errors.New("the receiver's certificate is not trusted")
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("no response within %v", postTimeout)
	case errors.As(err, &errno):
		return errno
	}
	return errors.New("the receiver sent no valid response")
}

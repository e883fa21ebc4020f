package client

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/portforward"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/transport/spdy"
	"k8s.io/client-go/util/exec"
	"k8s.io/streaming/pkg/httpstream"
)

// Container names a container of a pod. Name may be "" if the pod has only one.
type Container struct{ Namespace, Pod, Name string }

func (c *Client) request(of Container, subresource string, query url.Values) (*rest.Request, error) {
	client, err := rest.UnversionedRESTClientForConfigAndClient(dynamic.ConfigFor(c.config), c.http)
	if err != nil {
		return nil, err
	}
	r := client.Get().AbsPath("/api/v1/namespaces", of.Namespace, "pods", of.Pod, subresource)
	if of.Name != "" {
		r.Param("container", of.Name)
	}
	for name, values := range query {
		for _, value := range values {
			r.Param(name, value)
		}
	}
	return r, nil
}

// Log opens a container's log. query has the fields of corev1.PodLogOptions.
func (c *Client) Log(ctx context.Context, of Container, query url.Values) (io.ReadCloser, error) {
	r, err := c.request(of, "log", query)
	if err != nil {
		return nil, err
	}
	log, err := r.Stream(ctx)
	return log, classify(err)
}

// Streams are the standard streams of a process in a container.
type Streams = remotecommand.StreamOptions

// needsSPDY reports whether err means that the server or a proxy does not tunnel streams through WebSockets.
func needsSPDY(err error) bool {
	return httpstream.IsUpgradeFailure(err) || httpstream.IsHTTPSProxyError(err)
}

// Exec runs command in a container and returns its exit code. Without a command, it attaches to the main process. When ctx is
// done it disconnects, and the process keeps running.
func (c *Client) Exec(ctx context.Context, in Container, command []string, streams Streams) (int, error) {
	subresource := "exec"
	if len(command) == 0 {
		subresource = "attach"
	}
	flag := func(set bool) []string { return []string{strconv.FormatBool(set)} }
	r, err := c.request(in, subresource, url.Values{
		"command": command, "stdin": flag(streams.Stdin != nil), "stdout": flag(streams.Stdout != nil), "stderr": flag(streams.Stderr != nil), "tty": flag(streams.Tty),
	})
	if err != nil {
		return 0, err
	}
	websocket, err := remotecommand.NewWebSocketExecutor(c.config, http.MethodGet, r.URL().String())
	if err != nil {
		return 0, err
	}
	fallback, err := remotecommand.NewSPDYExecutor(c.config, http.MethodPost, r.URL())
	if err != nil {
		return 0, err
	}
	executor, err := remotecommand.NewFallbackExecutor(websocket, fallback, needsSPDY)
	if err != nil {
		return 0, err
	}
	err = executor.StreamWithContext(ctx, streams)
	if exit, ok := errors.AsType[exec.CodeExitError](err); ok {
		return exit.Code, nil
	}
	return 0, classify(err)
}

// Forward connects to a TCP port of a pod through the API server. If nothing listens there, the connection ends at once.
func (c *Client) Forward(ctx context.Context, namespace, pod string, port uint16) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	done := make(chan result)
	go func() { // client-go's dialers take no context
		conn, err := c.forward(Container{Namespace: namespace, Pod: pod}, port)
		select {
		case done <- result{conn, err}:
		case <-ctx.Done():
			if conn != nil {
				conn.Close()
			}
		}
	}()
	select {
	case r := <-done:
		return r.conn, classify(r.err)
	case <-ctx.Done():
		return nil, classify(ctx.Err())
	}
}

func (c *Client) forward(pod Container, port uint16) (net.Conn, error) {
	r, err := c.request(pod, "portforward", nil)
	if err != nil {
		return nil, err
	}
	websocket, err := portforward.NewSPDYOverWebsocketDialerForStreaming(r.URL(), c.config)
	if err != nil {
		return nil, err
	}
	transport, upgrader, err := spdy.RoundTripperFor(c.config)
	if err != nil {
		return nil, err
	}
	fallback := spdy.NewDialerForStreaming(upgrader, &http.Client{Transport: transport}, http.MethodPost, r.URL())
	tunnel, _, err := portforward.NewFallbackDialerForStreaming(websocket, fallback, needsSPDY).Dial(portforward.PortForwardProtocolV1Name)
	if err != nil {
		return nil, err
	}
	var data httpstream.Stream
	for _, kind := range []string{corev1.StreamTypeError, corev1.StreamTypeData} {
		header := http.Header{}
		header.Set(corev1.StreamType, kind)
		header.Set(corev1.PortHeader, strconv.Itoa(int(port)))
		header.Set(corev1.PortForwardRequestIDHeader, "0")
		if data, err = tunnel.CreateStream(header); err != nil {
			return nil, errors.Join(err, tunnel.Close())
		}
		if kind == corev1.StreamTypeError {
			go io.Copy(io.Discard, data) //nolint:errcheck // an unread stream would block the other
		}
	}
	ours, theirs := net.Pipe() // it has the deadlines that a stream lacks
	for _, way := range [][2]io.ReadWriter{{ours, data}, {data, ours}} {
		go func() {
			io.Copy(way[0], way[1]) //nolint:errcheck // any error ends the connection
			ours.Close()
			tunnel.Close()
		}()
	}
	return theirs, nil
}

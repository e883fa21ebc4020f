// Package kubepod has the processes that run in Holdfast's pods on Kubernetes. render.Settings.Install defines those pods.
//
// A member's pod is a node that runs no containers: it has the same state, API, gateway and session store as a machine, and its
// leader runs package engine instead of assigning replicas to agents.
package kubepod

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"k8s.io/klog/v2"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var (
	apiSocket      = filepath.Join(render.RunDir, "api.sock")
	enrollmentFile = filepath.Join(render.RunDir, "enrollment.json")
	credentialsDir = membership.Config{DataDir: render.DataDir}.ClusterDir()
)

// pod is the configuration of a process.
type pod struct {
	render.Settings
	version string
	log     *slog.Logger
}

// Run runs the role that args start with, until it is finished or ctx is done. version is this build's.
func Run(ctx context.Context, version string, args []string) error {
	p := pod{version: version, log: slog.New(slog.NewTextHandler(os.Stderr, nil))}
	klog.SetSlogLogger(p.log)
	if len(args) == 2 && args[0] == render.CopyRole {
		return copySelf(args[1])
	}
	if err := json.Unmarshal([]byte(os.Getenv(render.SettingsKey)), &p.Settings); err != nil || len(args) == 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "this command runs only in the pods of holdfast kube install")
	}
	switch args[0] {
	case render.MemberRole:
		return p.runMember(ctx)
	case render.SessionsRole:
		return afterMember(ctx, p.sessions().StoreSocket(), func() error { return sessionproc.Run(ctx, p.sessions()) })
	case render.GatewayRole:
		return afterMember(ctx, p.gateway().Home().StoreSocket(), func() error { return gatewayproc.Run(ctx, p.gateway()) })
	case render.RelayRole:
		return p.relay(ctx)
	case render.APIRole:
		return connectAPI()
	case render.EnrollRole:
		return enroll(args[1:])
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "unknown role %q", args[0])
}

func (p pod) gateway() gatewayproc.Config {
	return gatewayproc.Config{
		InPod: true, DataDir: render.DataDir, RunDir: render.RunDir, Version: p.version, HTTP: ":80", HTTPS: ":443", HTTP3: "off", OTLPEndpoint: "off",
		ACME: gatewayproc.ACME{Email: p.ACMEEmail}, HoldFor: 10 * time.Second, ClientConns: upstream.DefaultClientConns, Log: p.log,
	}
}

func (p pod) sessions() sessionproc.Config {
	return sessionproc.Config{InPod: true, DataDir: render.DataDir, RunDir: render.RunDir, Version: p.version, Log: p.log}
}

// pollEvery is how often a process looks for another container of its pod.
const pollEvery = 100 * time.Millisecond

// afterMember calls run once the member serves the state at socket.
func afterMember(ctx context.Context, socket string, run func() error) error {
	for {
		if conn, err := net.Dial("unix", socket); err == nil {
			conn.Close()
			if err := run(); !errors.Is(err, holdfast.ErrUnavailable) { // a member that joins restarts at once
				return err
			}
		}
		if err := pause.For(ctx, pollEvery); err != nil {
			return err
		}
	}
}

func copySelf(to string) error {
	self, err := os.Open("/proc/self/exe")
	if err != nil {
		return err
	}
	defer self.Close()
	_ = os.Remove(to) // an earlier attempt's copy, if any, may still be running
	f, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, self)
	return errors.Join(err, f.Close())
}

// relay forwards a node's pulls to the members' registry.
func (p pod) relay(ctx context.Context) error {
	l, err := net.Listen("tcp", fmt.Sprint(":", render.RegistryPort))
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { l.Close() })()
	for {
		node, err := pause.Accept(ctx, l.Accept)
		if err != nil {
			return err
		}
		go func() {
			defer node.Close()
			member, err := cluster.Plain.DialContext(ctx, "tcp", netip.AddrPortFrom(p.Internal, render.RegistryPort).String())
			if err != nil {
				p.log.Warn("reach a member's registry", "err", err)
				return
			}
			defer member.Close()
			api.Join(node, member)
		}()
	}
}

func connectAPI() error {
	conn, err := net.Dial("unix", apiSocket)
	if err != nil {
		return err
	}
	go func() {
		io.Copy(conn, os.Stdin) //nolint:errcheck // the installer is gone
		conn.Close()
	}()
	io.Copy(os.Stdout, conn) //nolint:errcheck // as above
	return nil
}

// enrolled reports whether the member has its credentials.
func enrolled() (bool, error) {
	_, err := cluster.ReadCredentials(credentialsDir)
	if errors.Is(err, holdfast.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

func enroll(args []string) error {
	done, err := enrolled()
	if err == nil && !done && len(args) > 0 {
		var text []byte
		if text, err = io.ReadAll(os.Stdin); err == nil {
			err = durable.Write(enrollmentFile, text)
		}
	}
	if err == nil {
		_, err = fmt.Print(done)
	}
	return err
}

// awaitEnrollment returns what the installer has told a member without credentials. Such a member never acts alone: one that
// has lost its disk would found a second cluster.
func (p pod) awaitEnrollment(ctx context.Context) (e render.Enrollment, _ error) {
	if done, err := enrolled(); done || err != nil {
		return e, err
	}
	p.log.Warn("this member has no state yet: it waits for holdfast kube install")
	for {
		text, err := os.ReadFile(enrollmentFile)
		if !errors.Is(err, fs.ErrNotExist) {
			return e, errors.Join(err, json.Unmarshal(text, &e), os.Remove(enrollmentFile))
		}
		if err := pause.For(ctx, pollEvery); err != nil {
			return e, err
		}
	}
}

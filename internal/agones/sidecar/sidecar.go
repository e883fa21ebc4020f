// Package sidecar serves the Agones SDK protocol, over gRPC and REST, in a game server's container. See package agones.
package sidecar

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/holdfast/holdfast/internal/agones"
)

// serveVerb is the first argument of the sidecar's own process. The second is the number of listeners that it inherits.
const serveVerb = "serve"

// Run runs agones.Command with the given arguments. It returns only on failure.
func Run(args []string) error {
	switch {
	case len(args) > 1 && args[0] == agones.RunVerb:
		return launch(args[1:])
	case len(args) == 2 && args[0] == serveVerb:
		n, err := strconv.Atoi(args[1])
		if err != nil {
			return err
		}
		return serve(n)
	}
	return fmt.Errorf("usage: %s %s COMMAND [ARG...]", agones.Command, agones.RunVerb)
}

// launch starts the sidecar and replaces this process with the game server, which thus gets the container's signals and decides its
// exit code. The ports are open before the server starts, so its first connection succeeds.
func launch(command []string) error {
	program, err := exec.LookPath(command[0])
	if err != nil && !errors.Is(err, exec.ErrDot) {
		return err
	}
	var files []*os.File
	for _, at := range [][2]string{
		{"unix", agones.Socket}, {"tcp4", "127.0.0.1:" + agones.GRPCPort}, {"tcp4", "127.0.0.1:" + agones.HTTPPort},
		{"tcp6", "[::1]:" + agones.GRPCPort}, {"tcp6", "[::1]:" + agones.HTTPPort},
	} {
		f, err := listen(at[0], at[1])
		if err == nil {
			files = append(files, f)
		} else if at[0] != "tcp6" { // the container may have no IPv6
			return err
		}
	}
	sidecar := exec.Command(os.Args[0], agones.Command, serveVerb, strconv.Itoa(len(files)))
	sidecar.Env, sidecar.Stderr, sidecar.ExtraFiles = []string{"GOMAXPROCS=1"}, os.Stderr, files
	sidecar.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := sidecar.Start(); err != nil {
		return fmt.Errorf("start the SDK server: %w", err)
	}
	return fmt.Errorf("run %s: %w", command[0], syscall.Exec(program, command, os.Environ()))
}

func listen(network, address string) (*os.File, error) {
	l, err := net.Listen(network, address)
	if err != nil {
		return nil, err
	}
	defer l.Close()
	return l.(interface{ File() (*os.File, error) }).File()
}

// serve serves on the n inherited listeners. It outlasts the stop signal, because the server may use the SDK until it exits.
func serve(n int) error {
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	s, failed := newState(), make(chan error)
	rpc := grpc.NewServer(grpc.UnknownServiceHandler(s.serveGRPC))
	rest := &http.Server{Handler: s, ReadHeaderTimeout: time.Minute}
	for fd := range n {
		l, err := net.FileListener(os.NewFile(uintptr(3+fd), "listener"))
		if err != nil {
			return err
		}
		go func() {
			switch address := l.Addr().String(); {
			case strings.HasSuffix(address, ":"+agones.GRPCPort):
				failed <- rpc.Serve(l)
			case strings.HasSuffix(address, ":"+agones.HTTPPort):
				failed <- rest.Serve(l)
			default:
				failed <- s.acceptAgents(l)
			}
		}()
	}
	return <-failed
}

func (s *state) acceptAgents(l net.Listener) error {
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		go s.serveAgent(conn)
	}
}

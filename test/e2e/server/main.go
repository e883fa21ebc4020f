// Command server is what the end-to-end tests deploy: a small HTTP server that can be told to be bad.
//
//	EXIT=n         exits with code n at once
//	DEAF=1         listens on no port
//	UNHEALTHY=1    answers 500 to GET /healthz
//	VERSION=v      what GET / answers, with the host name
//	ALONE=file     takes the lock of a file, and writes into file.two when another server has it
//	LENGTH=n       what GET /length answers
//	SLOTS=n        how many requests of GET /busy are worked on at a time (4); the others wait
//
// GET /client answers the address that the request comes from, a UDP packet "client" on port 5353 its own. Other packets there are answered
// with the host name and what they say. "server lookup NAME" and "server get URL"
// tell what they find, from where they run.
//
// POST /count answers how often it was asked in the session that the gateway names, counted in memory and saved as an
// owned session before the answer; with ms=n it waits before it saves. GET /count answers the same without counting. UDP packets
// on port 5354 count in the session that their second to ninth byte name.
//
// POST /note?text=t adds a line to /data/notes, which is on disk before the answer; GET /note answers all lines.
//
// GET /slow?ms=n answers after n milliseconds. GET /lookup?name=n answers the addresses of a name. GET /busy?ms=n works for n milliseconds, in one of the slots. GET /hang
// makes /healthz answer no more. GET /compute?ms=n takes n milliseconds of a CPU, GET /keep?mib=n has the server hold n MiB of memory,
// GET /remember?name=n writes a key into the session store, and GET /recall?name=n answers ":1" if it is there.
// GET /to/host:port/path is passed on, by a new connection each time.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
)

// number returns an environment variable's number; 0 when it has none.
func number(name string) int {
	n, _ := strconv.Atoi(os.Getenv(name))
	return n
}

func main() {
	if code := os.Getenv("EXIT"); code != "" {
		n, _ := strconv.Atoi(code)
		fmt.Println("told to exit with", n)
		os.Exit(n)
	}
	if len(os.Args) > 1 {
		if err := look(os.Args[1:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	host, _ := os.Hostname()
	if err := alone(os.Getenv("ALONE"), host); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var hung atomic.Bool
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "%s %s\n", os.Getenv("VERSION"), host)
	})
	mux.HandleFunc("/slow", func(w http.ResponseWriter, r *http.Request) {
		ms, _ := strconv.Atoi(r.FormValue("ms"))
		select {
		case <-time.After(time.Duration(ms) * time.Millisecond):
		case <-r.Context().Done():
		}
		fmt.Fprintf(w, "%s %s\n", os.Getenv("VERSION"), host)
	})
	mux.HandleFunc("/lookup", serveLookup)
	mux.HandleFunc("/client", func(w http.ResponseWriter, r *http.Request) { fmt.Fprintln(w, hostOf(r.RemoteAddr)) })
	mux.Handle("/to/", passOn)
	counts := newCounter(host)
	mux.Handle("/count", counts)
	mux.HandleFunc("/note", note)
	slots := make(chan struct{}, cmp.Or(number("SLOTS"), 4))
	mux.HandleFunc("/busy", func(w http.ResponseWriter, r *http.Request) {
		ms, _ := strconv.Atoi(r.FormValue("ms"))
		slots <- struct{}{}
		defer func() { <-slots }()
		time.Sleep(time.Duration(ms) * time.Millisecond)
		fmt.Fprintln(w, host)
	})
	mux.HandleFunc("/compute", compute)
	mux.Handle("/hold", &holder{})
	mux.Handle("/keep", &keeper{})
	mux.HandleFunc("/remember", remember)
	mux.HandleFunc("/recall", recall)
	mux.HandleFunc("/length", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, os.Getenv("LENGTH")) })
	mux.HandleFunc("/hang", func(http.ResponseWriter, *http.Request) { hung.Store(true) })
	mux.HandleFunc("/healthz", func(w http.ResponseWriter, r *http.Request) {
		if hung.Load() {
			<-r.Context().Done()
		}
		if os.Getenv("UNHEALTHY") != "" {
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
	server := &http.Server{Addr: ":8080", Handler: mux}
	go func() {
		<-ctx.Done()
		server.Shutdown(context.Background()) //nolint:errcheck // the process ends next
	}()
	if os.Getenv("DEAF") != "" {
		<-ctx.Done()
		return
	}
	go echo(host)
	go counts.serveDatagrams(":5354")
	fmt.Println("listening as", os.Getenv("VERSION"))
	if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		fmt.Println(err)
		os.Exit(1)
	}
}

// alone takes the lock of a file until the process ends, however it ends. Two at a time are written down.
func alone(path, host string) error {
	if path == "" {
		return nil
	}
	lock, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o666)
	if err != nil {
		return err
	}
	err = syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		held = lock
		return nil
	}
	two, failed := os.OpenFile(path+".two", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
	if failed != nil {
		return failed
	}
	defer two.Close()
	_, failed = fmt.Fprintf(two, "%s: %s starts: %v\n", time.Now().Format(time.RFC3339Nano), host, err)
	return failed
}

// held is the file whose lock alone took: closed, it would be let go.
var held *os.File

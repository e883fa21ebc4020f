// Command server is the HTTP server that the end-to-end tests deploy. Environment variables
// configure it or make it misbehave:
//
//	EXIT=n       exit immediately with code n
//	DEAF=1       do not listen on any port
//	UNHEALTHY=1  respond 500 to GET /healthz
//	VERSION=v    response to GET /, with the host name
//	ALONE=file   lock file; write to file.two if another server holds the lock
//	LENGTH=n     response to GET /length
//	SLOTS=n      concurrent GET /busy requests (default 4); others wait
//
// Its endpoints are:
//
//	GET /client            return the client's address
//	POST /count            increment, save and return the owned session's counter;
//	                       with ms=n, wait before saving
//	GET /count             return the counter
//	POST /note?text=t      append a line to /data/notes and sync it
//	GET /note              return all notes
//	GET /slow?ms=n         respond after n milliseconds
//	GET /lookup?name=n     return the addresses of a name
//	GET /busy?ms=n         occupy a slot for n milliseconds
//	GET /hang              make /healthz stop responding
//	GET /compute?ms=n      use n milliseconds of CPU time
//	GET /keep?mib=n        hold n MiB of memory
//	GET /remember?name=n   write a key to the session store
//	GET /recall?name=n     return ":1" if the key exists
//	GET /to/host:port/path proxy the request over a new connection
//
// UDP port 5353 replies to "client" with the client's address, and echoes other packets with the
// host name. UDP port 5354 increments the counter of the session named by bytes 2 to 9.
//
// "server lookup NAME" and "server get URL" resolve a name or fetch a URL from inside the
// container.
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

// number returns an environment variable as a number, or 0 if it is not one.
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

// alone locks a file until the process exits. If another process holds the lock, it records the
// conflict.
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

// held keeps the file that alone locked open. Closing it would release the lock.
var held *os.File //nolint:unused // keeps the file from being garbage collected

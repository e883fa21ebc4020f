package main

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"sync"
	"time"
)

// Handlers that consume the resources that autoscaling measures.

// compute uses a CPU for the number of milliseconds in the ms parameter.
func compute(w http.ResponseWriter, r *http.Request) {
	ms, _ := strconv.Atoi(r.FormValue("ms"))
	rounds := 0
	for until := time.Now().Add(time.Duration(ms) * time.Millisecond); time.Now().Before(until); rounds++ {
	}
	fmt.Fprintln(w, rounds)
}

// keeper holds on to memory.
type keeper struct {
	mu     sync.Mutex
	memory []byte
}

// ServeHTTP makes the server hold the number of MiB in the mib parameter.
func (k *keeper) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	mib, _ := strconv.Atoi(r.FormValue("mib"))
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.memory) != mib<<20 {
		k.memory = make([]byte, mib<<20)
	}
	for i := 0; i < len(k.memory); i += os.Getpagesize() {
		k.memory[i] = 1 // touch the page to make it resident
	}
	fmt.Fprintln(w, len(k.memory))
}

// remember writes the key in the name parameter to the session store.
func remember(w http.ResponseWriter, r *http.Request) {
	if _, err := askStore("SET " + r.FormValue("name") + " 1 EX 600"); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

func recall(w http.ResponseWriter, r *http.Request) {
	answer, err := askStore("EXISTS " + r.FormValue("name"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	fmt.Fprint(w, answer)
}

// askStore sends the session store a command whose reply is one line, and returns that line.
func askStore(command string) (answer string, err error) {
	at, err := url.Parse(os.Getenv("REDIS_URL"))
	if err != nil {
		return "", err
	}
	conn, err := net.Dial("tcp", at.Host)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	password, _ := at.User.Password()
	fmt.Fprintf(conn, "AUTH %s %s\r\n%s\r\n", at.User.Username(), password, command)
	answers := bufio.NewReader(conn)
	for range 2 {
		if answer, err = answers.ReadString('\n'); err != nil {
			return "", err
		}
		if answer[0] == '-' {
			return "", fmt.Errorf("the session store answers %q", answer)
		}
	}
	return answer[:len(answer)-2], nil
}

// Package config holds an agent's settings. The CLI fills them in from flags, and package daemon
// applies the defaults and validates them.
//
// May import only the standard library, so that the CLI builds on every system.
package config

import (
	"log/slog"
	"net/netip"
	"os"
	"time"

	"github.com/holdfast/holdfast/internal/sys/objstore"
)

// Defaults of Agent that other programs need to know.
const (
	DefaultDataDir = "/var/lib/holdfast"
	DefaultRunDir  = "/run/holdfast"
)

// Agent configures an agent and its helper processes. The zero value suits a machine with a single agent.
type Agent struct {
	DataDir  string // persistent data; default /var/lib/holdfast
	RunDir   string // sockets and short-lived files; default /run/holdfast
	NodeName string // default: the machine's host name
	Labels   map[string]string
	// HTTP is the gateway's address for routes; default ":80".
	HTTP string
	// HTTPS is the gateway's address for routes with TLS, "off" for none; default ":443" if HTTP is
	// ":80", else "off".
	HTTPS string
	// HTTP3 is "on" to serve HTTP/3 alongside HTTPS, or "off"; default "on".
	HTTP3 string
	ACME  ACME
	// Registry is the address of the node's OCI registry, or "off"; default "127.0.0.1:5050".
	Registry string
	// Listen is the mutual TLS address for other nodes and remote CLIs, or "off" for a standalone
	// node; default ":7443".
	Listen string
	// Advertise is the IP address at which other nodes reach Listen; default: the machine's
	// outbound address.
	Advertise string
	// Join is the address of a member of the cluster to join, and Token is the join token. See
	// membership.Membership.CheckNewToken for their effect on a node that has joined already.
	Join, Token string
	// Members is how many nodes run etcd; default 3.
	Members int
	// Lease is how long this node may go without an acknowledged heartbeat before its fenced
	// replicas are killed; default 1.5 s.
	Lease time.Duration
	// Etcd, if it has URLs, is an external etcd that stores the cluster state. Nodes started with
	// it are members.
	Etcd Etcd
	// Backup, if it has a destination, schedules backups on this member; by default one every 6 h, of which
	// 8 are kept.
	Backup Backup
	// CgroupParent is the absolute path under which containers' cgroups are made; default
	// "/holdfast".
	CgroupParent string
	// Resolvers are the DNS servers for names outside the cluster; default: those of
	// /etc/resolv.conf.
	Resolvers []netip.AddrPort
	// Network is how replica traffic travels between nodes, one of network.Modes; default "auto".
	Network string
	// AccessLog makes the gateway log every request. Otherwise it logs only the routes that enable
	// it.
	AccessLog bool
	// OTLPEndpoint is the URL of the OTLP/HTTP receiver for the gateway's spans; default "off".
	// TraceSample is the sampling rate for traces that start at the gateway.
	OTLPEndpoint string
	TraceSample  float64
	// Proxies are the source prefixes whose connections to the gateway start with a PROXY protocol
	// header.
	Proxies []netip.Prefix
	// HoldFor is how long the gateway holds a request while its service has no ready replica;
	// default 10 s.
	HoldFor time.Duration
	// ClientConns limits the open gateway connections per client address, -1 for no limit; default
	// 10,000.
	ClientConns int
	// Trial is how long a new build has to make the node ready before the upgrade is rolled back;
	// default 2 min.
	Trial   time.Duration
	PoolMin int // prewarmed sandboxes when idle; default 2
	PoolMax int // prewarmed sandboxes during a burst of starts; default 16
	Log     *slog.Logger
}

// ACME configures the issuer of certificates for routes with "tls: auto".
type ACME struct {
	Email string // of the account
	URL   string // of the ACME directory; default: Let's Encrypt
	CA    string // PEM file of roots that verify URL's certificate; default: the system's
}

// Etcd locates an external etcd.
type Etcd struct {
	URLs              []string
	CAFile            string // CAs that verify the server; default: the system's
	CertFile, KeyFile string // client certificate; default: none
}

// Backup says where a node stores scheduled backups of the cluster, and uploads volume snapshots.
type Backup struct {
	To          string // see holdfast.ParseDestination
	Credentials string // for S3: a file; see objstore.Options
	Every       time.Duration
	Keep        int
	Recipients  []string // age public keys
}

// Open returns the destination, or nil if there is none.
func (b Backup) Open() (_ objstore.Store, err error) {
	var credentials []byte
	if b.To == "" {
		return nil, nil
	}
	if b.Credentials != "" {
		if credentials, err = os.ReadFile(b.Credentials); err != nil {
			return nil, err
		}
	}
	return objstore.Open(b.To, objstore.Options{Credentials: string(credentials), Largest: 500 << 30})
}

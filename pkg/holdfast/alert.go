package holdfast

import "time"

// Severity says how urgent an alert is.
type Severity string

// Severities.
const (
	SeverityCritical Severity = "critical" // clients are affected, or a node or data is lost
	SeverityWarning  Severity = "warning"
)

// Alert is a condition that needs an operator. It is derived from the cluster state, and lasts as long as its cause.
type Alert struct {
	Name     string    `json:"name"` // the kind of condition, such as NodeDead
	Severity Severity  `json:"severity"`
	App      string    `json:"app,omitempty"` // "" if it concerns the cluster or a node
	Service  string    `json:"service,omitempty"`
	Volume   string    `json:"volume,omitempty"`
	Node     string    `json:"node,omitempty"`   // name
	Object   string    `json:"object,omitempty"` // the webhook, user or host that it concerns
	Summary  string    `json:"summary"`          // one line
	Advice   string    `json:"advice,omitempty"` // one line; commands are in backquotes
	Since    time.Time `json:"since,omitzero"`   // zero if unknown
}

// NodeHealth holds the problems that only a node itself can observe. Only that node writes it.
type NodeHealth struct {
	Node        string `json:"node"`
	DiskLow     bool   `json:"diskLow,omitempty"`     // the disk of its data directory is nearly full
	BackupError string `json:"backupError,omitempty"` // why its last scheduled backup of the cluster failed
	// Expires is when the node's certificate expires, and HostsExpire is when those of its gateway do, by the host of their
	// routes. They are set only for certificates that are overdue for renewal.
	Expires     time.Time            `json:"expires,omitzero"`
	HostsExpire map[string]time.Time `json:"hostsExpire,omitempty"`
	Ingress     IngressStatus        `json:"ingress,omitzero"`
	Images      ImageStatus          `json:"images,omitzero"`
}

// Webhook is a receiver of notifications.
type Webhook struct {
	Name    string    `json:"name"`
	URL     string    `json:"url"` // a secret; never returned by the API
	Created time.Time `json:"created"`
	Outbox  Outbox    `json:"outbox,omitzero"`
}

// Outbox is the delivery state of a webhook.
type Outbox struct {
	Firing    []Notification `json:"firing,omitempty"`  // queued or delivered, and not resolved yet
	Queue     []Notification `json:"queue,omitempty"`   // not delivered yet, oldest first
	Dropped   int            `json:"dropped,omitempty"` // notifications that did not fit in Queue
	Delivered time.Time      `json:"delivered,omitzero"`
	Error     string         `json:"error,omitempty"` // why the last attempt failed; without the URL
}

// AlertStatus says whether a notification reports the start or the end of an alert.
type AlertStatus string

// Alert statuses.
const (
	AlertFiring   AlertStatus = "firing"
	AlertResolved AlertStatus = "resolved"
)

// Notification reports that an alert has started or ended.
type Notification struct {
	ID     string      `json:"id"` // shared by the start and the end of one occurrence
	Status AlertStatus `json:"status"`
	Time   time.Time   `json:"time"` // when it was queued
	Alert
}

package daemon

import (
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
)

// encryptedBackend is a holder whose values are encrypted at rest.
type encryptedBackend struct {
	*store.Encrypted
	engine backend
	ca     string // fingerprint of the CA whose key encrypts
}

func (h *encryptedBackend) HasLeader() bool { return h.engine.HasLeader() }

// holdEncrypted makes engine this member's state. All reads and writes pass the encryption. On an error it closes engine.
func (d *process) holdEncrypted(engine backend) error {
	authority, err := cluster.ReadAuthority(d.cluster.dir)
	if err != nil {
		engine.Close()
		return err
	}
	d.encrypted = &encryptedBackend{Encrypted: store.Encrypt(engine, authority.StateKeys()), engine: engine, ca: authority.Fingerprint()}
	d.kv = d.encrypted
	d.cluster.setBackend(d.encrypted)
	return nil
}

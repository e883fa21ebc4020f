package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	encryption "filippo.io/age"
	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const quorumAdvice = "bring the other members back; if their addresses changed, run `holdfast cluster readdress`; if they are permanently lost, `holdfast cluster recover`"

var errNoQuorum = holdfast.Errorf(holdfast.ErrUnavailable, "no quorum: %s", quorumAdvice)

func staleText(s api.Stale) string {
	if s.AgeSeconds < 0 {
		return "this node has no quorum and no copy of the cluster's state"
	}
	return fmt.Sprintf("this node has no quorum; its state is %s old and may be wrong", time.Duration(s.AgeSeconds)*time.Second)
}

// warnStale prints one warning per run.
func (a *app) warnStale(s api.Stale) {
	a.staleOnce.Do(func() { a.note("%s %s", a.errStyle().yellow("warning:"), staleText(s)) })
}

// watchQuorum warns if the node loses quorum while a command follows a stream, until stop is
// called. It must poll: quorum loss is reported in a response header, and the stream's headers were
// already sent.
func (a *app) watchQuorum(ctx context.Context, follow bool) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	client := a.api()
	var polling sync.WaitGroup
	polling.Go(func() {
		for follow && pause.For(ctx, time.Second) == nil {
			client.Info(ctx) //nolint:errcheck // the stream reports an agent that is gone
		}
	})
	return func() { cancel(); polling.Wait() }
}

func (a *app) clusterBackupCommand() *cobra.Command {
	var keyFile string
	var recipients []string
	cmd := &cobra.Command{
		Use: "backup FILE", Short: "Write an encrypted backup of the cluster", Args: args(1, 1),
		Long: "The backup has the state, the certificate authority, the keys, the sessions, and the images that are in no registry.\n" +
			"It has no volumes: see holdfast volume export. It is encrypted with age. FILE - is standard output.\n" +
			"For backups on a schedule, see holdfast agent --backup-to.",
		Example: "  holdfast cluster backup cluster.age --key backup.key\n  holdfast cluster backup cluster.age --recipient age1…",
		RunE: func(cmd *cobra.Command, given []string) error {
			if keyFile != "" {
				public, err := a.publicBackupKey(keyFile)
				if err != nil {
					return err
				}
				recipients = append(recipients, public)
			}
			if len(recipients) == 0 || filepath.Clean(keyFile) == filepath.Clean(given[0]) {
				return usage("a backup is always encrypted: give --key with a file of its own (it is created if missing), or --recipient with an age public key")
			}
			if given[0] == "-" {
				return a.api().BackupCluster(cmd.Context(), recipients, a.Stdout)
			}
			if err := durable.WriteStream(given[0], func(f *os.File) error { return a.api().BackupCluster(cmd.Context(), recipients, f) }); err != nil {
				return err
			}
			a.note("wrote %s; it contains no volumes", given[0])
			return nil
		},
	}
	cmd.Flags().StringVar(&keyFile, "key", "", "FILE of the age secret key that is to decrypt the backup; created if missing")
	cmd.Flags().StringArrayVar(&recipients, "recipient", nil, "age public key to encrypt for; repeat for several")
	return cmd
}

// publicBackupKey returns the public key for the private key in file. It creates the file if it is
// missing.
func (a *app) publicBackupKey(file string) (string, error) {
	keys, err := readBackupKeys(file)
	if errors.Is(err, fs.ErrNotExist) {
		key, err := encryption.GenerateX25519Identity()
		if err == nil {
			err = durable.WriteStream(file, func(f *os.File) error {
				_, err := fmt.Fprintf(f, "# public key: %s\n%s\n", key.Recipient(), key)
				return err
			})
		}
		if err != nil {
			return "", fmt.Errorf("create --key: %w", err)
		}
		a.note("created %s (public key %s); keep it outside the cluster: no backup can be restored without it", file, key.Recipient())
		return key.Recipient().String(), nil
	}
	if err != nil {
		return "", err
	}
	key, ok := keys[0].(*encryption.X25519Identity)
	if !ok || len(keys) > 1 {
		return "", usage("--key %s is not a single X25519 key: give the public keys with --recipient", file)
	}
	return key.Recipient().String(), nil
}

func readBackupKeys(file string) ([]encryption.Identity, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "--key: %w", err)
	}
	defer f.Close()
	keys, err := encryption.ParseIdentities(f)
	if err != nil { // its text may quote the file
		return nil, usage("--key %s: want a file with an age secret key (AGE-SECRET-KEY-…)", file)
	}
	return keys, nil
}

func (a *app) clusterRestoreCommand() *cobra.Command {
	var keyFile string
	cmd := &cobra.Command{
		Use: "restore FILE", Short: "Restore a backup on this node, which must be empty", Args: args(1, 1),
		Long: "This node becomes the only one of the cluster in the backup and starts its apps. Its agent must run, alone and without apps.\n" +
			"Then add other nodes with holdfast cluster token. FILE - is standard input.",
		Example: "  holdfast agent install && holdfast cluster restore cluster.age --key backup.key",
		RunE: func(cmd *cobra.Command, given []string) error {
			if keyFile == "" {
				return usage("give --key FILE, the age secret key that the backup was encrypted for")
			}
			keys, err := readBackupKeys(keyFile)
			if err != nil {
				return err
			}
			in := a.Stdin
			if given[0] != "-" {
				f, err := os.Open(given[0])
				if err != nil {
					return usage("restore: %s", err)
				}
				defer f.Close()
				in = f
			}
			backup, err := encryption.Decrypt(in, keys...)
			if err != nil {
				return usage("decrypt %s with --key %s: %s", given[0], keyFile, err)
			}
			return a.applyRecovery(cmd.Context(), "restored; add nodes with holdfast cluster token", func() (api.RecoveryReport, error) {
				return a.api().RestoreCluster(cmd.Context(), decrypting{backup, given[0]})
			})
		},
	}
	cmd.Flags().StringVar(&keyFile, "key", "", "FILE of the age secret key")
	return cmd
}

// decrypting names the file in the errors of its decryption, which would otherwise look like errors of the connection.
type decrypting struct {
	plain io.Reader
	file  string
}

func (d decrypting) Read(p []byte) (int, error) {
	n, err := d.plain.Read(p)
	if err != nil && err != io.EOF { //nolint:errorlint // io.Reader signals the end with io.EOF itself; a wrapped one means truncation
		err = holdfast.Errorf(holdfast.ErrInvalid, "%s is damaged or incomplete; nothing was changed: %v", d.file, err)
	}
	return n, err
}

func (a *app) clusterRecoverCommand() *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use: "recover", Short: "Recover from permanent loss of quorum, with this node as the only member", Args: args(0, 0),
		Long: "Removes all other members and continues with this node's copy of the state and the sessions. Without --yes it says what may\n" +
			"be lost and asks. Switch the other members off first, and run it on one node only. It cannot be undone.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !yes {
				report, err := a.api().RecoverCluster(cmd.Context(), true)
				if err != nil {
					return err
				}
				a.note("%s", strings.Join(report.Notes, "\n"))
				if err := a.agree("Continue with this member alone?", "--yes", "nothing was changed"); err != nil {
					return err
				}
			}
			return a.applyRecovery(cmd.Context(), "recovered; add nodes with holdfast cluster token", func() (api.RecoveryReport, error) {
				return a.api().RecoverCluster(cmd.Context(), false)
			})
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask")
	return cmd
}

func (a *app) clusterReaddressCommand() *cobra.Command {
	return &cobra.Command{
		Use: "readdress ADDRESS...", Short: "Update the members' addresses after a network was renumbered", Args: args(1, 32),
		Long: "The agents at the addresses, IP or IP:PORT, must run: their certificates say which node is where. Nothing is lost.\n" +
			"Run it on one member, then on each node that still has no quorum.",
		Example: "  holdfast cluster readdress 10.1.0.11 10.1.0.12 10.1.0.13",
		RunE: func(cmd *cobra.Command, given []string) error {
			return a.applyRecovery(cmd.Context(), "this node has a quorum again", func() (api.RecoveryReport, error) {
				return a.api().ReaddressCluster(cmd.Context(), given)
			})
		},
	}
}

// recoveryTime bounds the wait for an agent that applies a recovery: it may have to unpack many images.
const recoveryTime = 15 * time.Minute

// applyRecovery calls stage, prints its report, and waits until the agent has restarted and has a quorum.
func (a *app) applyRecovery(ctx context.Context, done string, stage func() (api.RecoveryReport, error)) error {
	before, err := a.api().Info(ctx)
	if err != nil {
		return err
	}
	report, err := stage()
	if err != nil {
		return err
	}
	if !a.json {
		a.printf("%s\n", strings.Join(report.Notes, "\n"))
	} else if err := a.printJSON(report); err != nil {
		return err
	}
	a.note("waiting for the agent to restart; its log shows the progress")
	waiting, cancel := context.WithTimeout(ctx, recoveryTime)
	defer cancel()
	for pause.For(waiting, 200*time.Millisecond) == nil {
		switch info, err := a.api().Info(waiting); {
		case err != nil || info.Started.Equal(before.Started):
		case info.Stale == nil:
			for _, p := range info.Problems {
				a.note("warning: %s: %s", p.What, p.Advice)
			}
			a.note("%s", done)
			return nil
		case a.Now().Sub(info.Started) > startTime:
			return errNoQuorum
		}
	}
	return cmp.Or(ctx.Err(), holdfast.Errorf(holdfast.ErrUnavailable, "the agent has not come back within %s: see its log (journalctl -u %s)", recoveryTime, unitName))
}

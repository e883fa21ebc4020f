package cluster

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
	"time"

	encryption "filippo.io/age"
	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func backupCommand(cli *command.CLI) *cobra.Command {
	var keyFile string
	var recipients []string
	cmd := &cobra.Command{
		Use: "backup FILE", Short: "Write an encrypted backup of the cluster", Args: command.Args(1, 1),
		Long: "The backup has the state, the certificate authority, the keys, the sessions, and the images that are in no registry.\n" +
			"It has no volumes: see holdfast volume export. It is encrypted with age. FILE - is standard output.\n" +
			"For backups on a schedule, see holdfast agent --backup-to.",
		Example: "  holdfast cluster backup cluster.age --key backup.key\n  holdfast cluster backup cluster.age --recipient age1…",
		RunE: func(cmd *cobra.Command, given []string) error {
			if keyFile != "" {
				public, err := PublicBackupKey(cli, keyFile)
				if err != nil {
					return err
				}
				recipients = append(recipients, public)
			}
			if len(recipients) == 0 || filepath.Clean(keyFile) == filepath.Clean(given[0]) {
				return command.Usagef("a backup is always encrypted: give --key with a file of its own (it is created if missing), or --recipient with an age public key")
			}
			if given[0] == "-" {
				return cli.API().BackupCluster(cmd.Context(), recipients, cli.Stdout)
			}
			if err := command.WriteFile(given[0], func(w io.Writer) error { return cli.API().BackupCluster(cmd.Context(), recipients, w) }); err != nil {
				return err
			}
			cli.Note("wrote %s; it contains no volumes", given[0])
			return nil
		},
	}
	cmd.Flags().StringVar(&keyFile, "key", "", "FILE of the age secret key that is to decrypt the backup; created if missing")
	cmd.Flags().StringArrayVar(&recipients, "recipient", nil, "age public key to encrypt for; repeat for several")
	return cmd
}

// PublicBackupKey returns the public key for the private key in file. It creates the file if it is
// missing.
func PublicBackupKey(cli *command.CLI, file string) (string, error) {
	keys, err := ReadBackupKeys(file)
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
		cli.Note("created %s (public key %s); keep it outside the cluster: no backup can be restored without it", file, key.Recipient())
		return key.Recipient().String(), nil
	}
	if err != nil {
		return "", err
	}
	key, ok := keys[0].(*encryption.X25519Identity)
	if !ok || len(keys) > 1 {
		return "", command.Usagef("--key %s is not a single X25519 key: give the public keys with --recipient", file)
	}
	return key.Recipient().String(), nil
}

// ReadBackupKeys reads the age secret keys in the file that --key names.
func ReadBackupKeys(file string) ([]encryption.Identity, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "--key: %w", err)
	}
	defer f.Close()
	keys, err := encryption.ParseIdentities(f)
	if err != nil { // its text may quote the file
		return nil, command.Usagef("--key %s: want a file with an age secret key (AGE-SECRET-KEY-…)", file)
	}
	return keys, nil
}

func restoreCommand(cli *command.CLI) *cobra.Command {
	var keyFile string
	cmd := &cobra.Command{
		Use: "restore FILE", Short: "Restore a backup on this node, which must be empty", Args: command.Args(1, 1),
		Long: "This node becomes the only one of the cluster in the backup and starts its apps. Its agent must run, alone and without apps.\n" +
			"Then add other nodes with holdfast cluster token. FILE - is standard input.",
		Example: "  holdfast agent install && holdfast cluster restore cluster.age --key backup.key",
		RunE: func(cmd *cobra.Command, given []string) error {
			if keyFile == "" {
				return command.Usagef("give --key FILE, the age secret key that the backup was encrypted for")
			}
			keys, err := ReadBackupKeys(keyFile)
			if err != nil {
				return err
			}
			in := cli.Stdin
			if given[0] != "-" {
				f, err := os.Open(given[0])
				if err != nil {
					return command.Usagef("restore: %s", err)
				}
				defer f.Close()
				in = f
			}
			backup, err := encryption.Decrypt(in, keys...)
			if err != nil {
				return command.Usagef("decrypt %s with --key %s: %s", given[0], keyFile, err)
			}
			return applyRecovery(cmd.Context(), cli, "restored; add nodes with holdfast cluster token", func() (api.RecoveryReport, error) {
				return cli.API().RestoreCluster(cmd.Context(), decrypting{backup, given[0]})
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

func recoverCommand(cli *command.CLI) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use: "recover", Short: "Recover from permanent loss of quorum, with this node as the only member", Args: command.Args(0, 0),
		Long: "Removes all other members and continues with this node's copy of the state and the sessions. Without --yes it says what may\n" +
			"be lost and asks. Switch the other members off first, and run it on one node only. It cannot be undone.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !yes {
				report, err := cli.API().RecoverCluster(cmd.Context(), true)
				if err != nil {
					return err
				}
				cli.Note("%s", strings.Join(report.Notes, "\n"))
				if err := cli.Ask("Continue with this member alone?", "--yes", "nothing was changed"); err != nil {
					return err
				}
			}
			return applyRecovery(cmd.Context(), cli, "recovered; add nodes with holdfast cluster token", func() (api.RecoveryReport, error) {
				return cli.API().RecoverCluster(cmd.Context(), false)
			})
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask")
	return cmd
}

func readdressCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "readdress ADDRESS...", Short: "Update the members' addresses after a network was renumbered", Args: command.Args(1, 32),
		Long: "The agents at the addresses, IP or IP:PORT, must run: their certificates say which node is where. Nothing is lost.\n" +
			"Run it on one member, then on each node that still has no quorum.",
		Example: "  holdfast cluster readdress 10.1.0.11 10.1.0.12 10.1.0.13",
		RunE: func(cmd *cobra.Command, given []string) error {
			return applyRecovery(cmd.Context(), cli, "this node has a quorum again", func() (api.RecoveryReport, error) {
				return cli.API().ReaddressCluster(cmd.Context(), given)
			})
		},
	}
}

// recoveryTime bounds the wait for an agent that applies a recovery: it may have to unpack many images.
const recoveryTime = 15 * time.Minute

// applyRecovery calls stage, prints its report, and waits until the agent has restarted and has a quorum.
func applyRecovery(ctx context.Context, cli *command.CLI, done string, stage func() (api.RecoveryReport, error)) error {
	before, err := cli.API().Info(ctx)
	if err != nil {
		return err
	}
	report, err := stage()
	if err != nil {
		return err
	}
	if !cli.JSON {
		cli.Printf("%s\n", strings.Join(report.Notes, "\n"))
	} else if err := cli.PrintJSON(report); err != nil {
		return err
	}
	cli.Note("waiting for the agent to restart; its log shows the progress")
	waiting, cancel := context.WithTimeout(ctx, recoveryTime)
	defer cancel()
	for pause.For(waiting, 200*time.Millisecond) == nil {
		switch info, err := cli.API().Info(waiting); {
		case err != nil || info.Started.Equal(before.Started):
		case info.Stale == nil:
			for _, p := range info.Problems {
				cli.Note("warning: %s: %s", p.What, p.Advice)
			}
			cli.Note("%s", done)
			return nil
		case cli.Now().Sub(info.Started) > agentcmd.StartTimeout:
			return command.ErrNoQuorum
		}
	}
	return cmp.Or(ctx.Err(), holdfast.Errorf(holdfast.ErrUnavailable, "the agent has not come back within %s: see its log (journalctl -u %s)", recoveryTime, agentcmd.UnitName))
}

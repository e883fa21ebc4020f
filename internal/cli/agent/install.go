package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// UnitName is the name of the agent's systemd unit.
const UnitName = "holdfast.service"

func installCommand(cli *command.CLI) *cobra.Command {
	var f agentFlags
	var printOnly bool
	cmd := &cobra.Command{
		Use:   "install",
		Short: "Install, start and enable the agent as a systemd unit",
		Long: "Writes " + defaultUnitPath + " with the agent flags given here, then enables and starts it.\n" +
			"A running agent is stopped first; containers keep running. A join token is stored in a separate file\n" +
			"that only root can read. Creates the group " + api.Group + ", whose members have root-equivalent access.\n" +
			"Put environment variables for the agent, such as HTTPS_PROXY, in /etc/default/holdfast.",
		Example: "  holdfast agent install\n" +
			"  holdfast agent install --print --http :8080    only print the unit",
		Args: command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			self, err := os.Executable()
			if err != nil {
				return fmt.Errorf("locate the holdfast binary: %w", err)
			}
			opt, err := f.options(cli)
			if err != nil {
				return err
			}
			data := cmp.Or(opt.DataDir, defaultData)
			if printOnly {
				cli.Printf("%s", unitText(self, givenFlags(cmd.Flags(), "print"), data))
				return nil
			}
			if err := f.readToken(&opt); err != nil {
				return err
			}
			unit := agentUnit{self, givenFlags(cmd.Flags(), "print", "token", "token-file"), data, opt.Token}
			if err := install(cmd.Context(), cli, unit, agentSocket(cli, opt)); err != nil {
				return err
			}
			cli.Printf("installed %s: the agent is running and starts at boot\n", unitPath(cli))
			return nil
		},
	}
	f.register(cmd.Flags())
	cmd.Flags().BoolVar(&printOnly, "print", false, "only print the unit")
	return cmd
}

// agentSocket returns the API socket of an agent with the given options.
func agentSocket(cli *command.CLI, opt config.Agent) string {
	if opt.RunDir != "" {
		return filepath.Join(opt.RunDir, "api.sock")
	}
	return cli.SocketPath()
}

// agentUnit describes the agent's systemd unit.
type agentUnit struct {
	program string
	flags   []string
	dataDir string
	token   string // join token, or ""
}

// tokenPath is the file that holds the unit's join token. The unit itself is world-readable.
func tokenPath(cli *command.CLI) string { return unitPath(cli) + ".token" }

// writeUnit writes the unit file and its token file.
func writeUnit(cli *command.CLI, u agentUnit) error {
	for _, flag := range u.flags {
		if strings.ContainsFunc(flag, unicode.IsControl) {
			return holdfast.Errorf(holdfast.ErrInvalid, "%q: a flag in a systemd unit cannot contain control characters", flag)
		}
	}
	if u.token != "" {
		if err := durable.Write(tokenPath(cli), []byte(u.token+"\n")); err != nil {
			return err
		}
		u.flags = append(slices.Clip(u.flags), "--token-file="+tokenPath(cli))
	}
	// The write is atomic, because systemd treats an empty unit file as masked.
	return durable.WriteMode(unitPath(cli), []byte(unitText(u.program, u.flags, u.dataDir)), 0o644)
}

// givenFlags returns the flags that were typed, as arguments.
func givenFlags(fl *pflag.FlagSet, not ...string) []string {
	var out []string
	fl.Visit(func(f *pflag.Flag) {
		if slices.Contains(not, f.Name) {
			return
		}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			for _, v := range list.GetSlice() {
				out = append(out, "--"+f.Name+"="+v)
			}
			return
		}
		out = append(out, "--"+f.Name+"="+f.Value.String())
	})
	return out
}

// unitText returns the systemd unit file.
//
// KillMode=process keeps containers, the supervisor and the gateway running when the agent is
// stopped or upgraded. Delegate lets the agent create cgroups. The agent starts once its data
// directory is mounted, and counts as started once it accepts commands.
//
// Restarts are not rate limited, because a node without an agent cannot heal. After a crash the
// agent restarts immediately, because its lease is about to expire.
//
// Stopping needs time: on an idle node the agent waits for its helper processes. At machine
// shutdown it stops all containers and asks systemd for more time.
func unitText(program string, flags []string, dataDir string) string {
	words := []string{quoteUnit(program), "agent"}
	for _, f := range flags {
		words = append(words, quoteUnit(f))
	}
	return `[Unit]
Description=Holdfast agent: runs servers
After=network-online.target local-fs.target
Wants=network-online.target
ConditionFileIsExecutable=` + strings.ReplaceAll(program, "%", "%%") + `
RequiresMountsFor=` + quoteUnit(dataDir) + `
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart=` + strings.Join(words, " ") + `
Restart=always
RestartSec=100ms
KillMode=process
TimeoutStopSec=30
EnvironmentFile=-/etc/default/holdfast
Delegate=yes
TasksMax=infinity
LimitNOFILE=1048576
OOMScoreAdjust=-900

[Install]
WantedBy=multi-user.target
`
}

// quoteUnit quotes a word for ExecStart, where % and $ are special.
func quoteUnit(word string) string {
	word = strings.NewReplacer("%", "%%", "$", "$$").Replace(word)
	if strings.ContainsAny(word, " \t\"'\\;") {
		return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(word) + `"`
	}
	return word
}

var (
	unitWord = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|\S+`)
	unquoted = strings.NewReplacer(`\\`, `\`, `\"`, `"`)
	unescape = strings.NewReplacer("%%", "%", "$$", "$")
)

// InstalledOptions returns the options of the installed agent, or the zero value if there is none.
func InstalledOptions(cli *command.CLI) (config.Agent, error) {
	text, err := os.ReadFile(unitPath(cli))
	if errors.Is(err, fs.ErrNotExist) {
		return config.Agent{}, nil
	}
	if err != nil {
		return config.Agent{}, fmt.Errorf("read unit: %w", err)
	}
	_, line, _ := strings.Cut(string(text), "\nExecStart=")
	line, _, _ = strings.Cut(line, "\n")
	var f agentFlags
	fl := pflag.NewFlagSet("agent", pflag.ContinueOnError)
	f.register(fl)
	words := unitWord.FindAllString(line, -1)
	for i, w := range words {
		if strings.HasPrefix(w, `"`) {
			w = unquoted.Replace(w[1 : len(w)-1])
		}
		words[i] = unescape.Replace(w)
	}
	if err := fl.Parse(words[min(2, len(words)):]); err != nil { // after "holdfast agent"
		return config.Agent{}, fmt.Errorf("read the flags in %s: %w", unitPath(cli), err)
	}
	return f.options(cli)
}

// install installs the unit and waits until the new agent responds on socket.
func install(ctx context.Context, cli *command.CLI, unit agentUnit, socket string) error {
	if _, err := exec.LookPath("systemctl"); err != nil {
		return holdfast.Errorf(holdfast.ErrUnsupported, "install needs systemd, and systemctl is not here: run holdfast agent under your own init system")
	}
	err := writeUnit(cli, unit)
	if errors.Is(err, fs.ErrPermission) {
		return holdfast.Errorf(holdfast.ErrForbidden, "only root may install the agent: use sudo (%w)", err)
	}
	if err != nil {
		return fmt.Errorf("write unit: %w", err)
	}
	for _, args := range [][]string{{"daemon-reload"}, {"stop", UnitName}} { // a previously installed agent has the old flags
		if err := systemctl(ctx, args...); err != nil {
			return err
		}
	}
	if err := stopAgent(ctx, cli); err != nil && !errors.Is(err, holdfast.ErrUnavailable) {
		return err
	}
	groupErr := call(ctx, "groupadd", "--system", "--force", api.Group)
	started := cli.Now()
	if err := systemctl(ctx, "enable", "--now", UnitName); err != nil {
		return withAgentLog(ctx, err, started)
	}
	if err := awaitAgent(ctx, socket, nil, "journalctl -u "+UnitName); err != nil {
		return withAgentLog(ctx, err, started)
	}
	if groupErr != nil {
		cli.Note("Only root can use the agent, because the group %s could not be created: %v", api.Group, groupErr)
		return nil
	}
	cli.Note("Members of the group %s can use the agent, which is equivalent to root: usermod -aG %s NAME", api.Group, api.Group)
	return nil
}

// withAgentLog appends the agent's last log lines since a time to err, if there are any.
func withAgentLog(ctx context.Context, err error, since time.Time) error {
	out, _ := exec.CommandContext(ctx, "journalctl", "--quiet", fmt.Sprint("--since=@", since.Unix()), "--lines=200", "--output=cat",
		"_SYSTEMD_UNIT="+UnitName).Output()
	lines := slices.Compact(strings.Split(strings.TrimSpace(string(out)), "\n")) // restarts and retries repeat errors
	if lines[0] == "" {
		return err
	}
	return fmt.Errorf("%w\nThe agent logged:\n  %s", err, strings.Join(lines[max(0, len(lines)-5):], "\n  "))
}

func systemctl(ctx context.Context, args ...string) error { return call(ctx, "systemctl", args...) }

// call runs a system command.
func call(ctx context.Context, name string, args ...string) error {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// DownFunc takes an app down and waits until it is gone.
type DownFunc func(ctx context.Context, cli *command.CLI, name string) error

func uninstallCommand(cli *command.CLI, down DownFunc) *cobra.Command {
	var purge, force bool
	var data string
	cmd := &cobra.Command{
		Use: "uninstall", Short: "Stop and remove the agent's systemd unit; containers and data are kept without --purge", Args: command.Args(0, 0),
		Long: "--purge removes everything except the holdfast binary, with or without systemd. After confirmation\n" +
			"it takes all apps down, stops the agent, and deletes volumes, snapshots, images, certificates and\n" +
			"all other data.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if purge {
				return purgeNode(cmd.Context(), cli, data, force, down)
			}
			if err := removeUnit(cmd.Context(), cli); err != nil {
				return err
			}
			cli.Printf("removed %s; containers and data are kept\n", unitPath(cli))
			return nil
		},
	}
	cmd.Flags().BoolVar(&purge, "purge", false, "take all apps down and delete all data")
	cmd.Flags().BoolVarP(&force, "force", "f", false, "with --purge: do not ask")
	cmd.Flags().StringVar(&data, "data", defaultData, "with --purge: the agent's data directory, on a machine that was removed from its cluster")
	return cmd
}

// removeUnit stops and removes the systemd unit. It returns ErrNotFound if there is none.
func removeUnit(ctx context.Context, cli *command.CLI) error {
	if _, err := os.Stat(unitPath(cli)); errors.Is(err, fs.ErrNotExist) {
		return holdfast.Errorf(holdfast.ErrNotFound, "no unit is installed at %s", unitPath(cli))
	}
	if err := systemctl(ctx, "disable", "--now", UnitName); err != nil {
		return err
	}
	if err := errors.Join(os.Remove(unitPath(cli)), os.RemoveAll(tokenPath(cli))); err != nil {
		return fmt.Errorf("remove unit: %w", err)
	}
	return systemctl(ctx, "daemon-reload")
}

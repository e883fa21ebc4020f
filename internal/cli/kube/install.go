package kube

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/kube"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// kubeFlags select an installation, and limit the wait for it.
type kubeFlags struct {
	cluster.Kubernetes
	timeout time.Duration
}

func (f *kubeFlags) register(fl *pflag.FlagSet) {
	fl.StringVar(&f.Kubeconfig, "kubeconfig", "", "kubeconfig file (default: as for kubectl)")
	fl.StringVar(&f.Context, "kube-context", "", "context of the kubeconfig (default: its current one)")
	fl.StringVarP(&f.Namespace, "namespace", "n", render.Name, "namespace of Holdfast's own pods")
	fl.DurationVar(&f.timeout, "wait-timeout", 10*time.Minute, "how long to wait for Kubernetes")
}

func (f *kubeFlags) open(cli *command.CLI) (*kube.Installation, error) {
	if len(validation.IsDNS1123Label(f.Namespace)) > 0 {
		return nil, command.Usagef("--namespace %s: want lower-case letters, digits and dashes", f.Namespace)
	}
	if cli.JSON {
		return nil, command.Usagef("--json: this command has no JSON output")
	}
	return command.OpenInstallation(f.Kubernetes)
}

type kubeInstallFlags struct {
	kubeFlags
	render.Settings
	name, binary, volumeSize, stateSize string
	members                             int
}

func installCommand(cli *command.CLI) *cobra.Command {
	var f kubeInstallFlags
	cmd := &cobra.Command{
		Use: "install", Short: "Install or upgrade Holdfast on Kubernetes, and save a context", Args: command.Args(0, 0),
		Long: "Runs Holdfast's members, gateways and session store as pods, and makes them the current context. There, holdfast up\n" +
			"runs an app as Deployments, StatefulSets and Jobs in a namespace of its name.\n\n" +
			"Run it again to upgrade, to change a setting, or to replace a member that has lost its volume. Settings that\n" +
			"you leave out keep their values. It needs Kubernetes 1.30, a StorageClass, and the rights of a cluster admin.",
		Example: "  holdfast kube install --registry ghcr.io/me --pull-secret ghcr\n" +
			"  holdfast kube install --image $(holdfast kube image -o holdfast.tar)    once the nodes have imported that archive",
		RunE: func(cmd *cobra.Command, _ []string) error { return install(cmd.Context(), cli, &f, cmd.Flags()) },
	}
	fl := cmd.Flags()
	f.kubeFlags.register(fl)
	fl.StringVar(&f.name, "name", "kubernetes", "name of the Holdfast context to save")
	fl.StringVar(&f.Registry, "registry", "", "REGISTRY/PATH for Holdfast's image and the images that apps build (default: the members serve the latter)")
	fl.StringVar(&f.Image, "image", "", "Holdfast's image, if the nodes can already pull it; see holdfast kube image")
	fl.StringVar(&f.binary, "binary", "", "holdfast binary for the nodes' system, to push to --registry (default: this one)")
	fl.StringVar(&f.Options.PullSecret, "pull-secret", "", "docker-registry secret in --namespace; it is copied to each app, and must allow pushes to --registry")
	fl.IntVar(&f.members, "members", 0, "number of members, each with a gateway: 1, 3 or 5; it can only grow (default 3, or 1 on fewer nodes)")
	fl.StringVar(&f.Options.StorageClass, "storage-class", "", "storage class of new volumes (default: the cluster's)")
	fl.StringVar(&f.Options.ReplicatedClass, "replicated-storage-class", "", "storage class of volumes with x-holdfast.replicas (default: refuse those)")
	fl.StringVar(&f.Options.SharedStorageClass, "shared-storage-class", "", "ReadWriteMany class for volumes that pods share (default: run those on one node)")
	fl.StringVar(&f.volumeSize, "volume-size", "10Gi", "size of each new volume's claim")
	fl.StringVar(&f.stateSize, "state-size", "10Gi", "size of each member's claim, for the state, sessions and images")
	fl.StringVar(&f.Options.BusyBoxImage, "busybox-image", render.DefaultBusyBoxImage, "image with a static BusyBox, which every pod gets for hooks, exec and cp")
	fl.StringVar(&f.Options.VMRuntimeClass, "vm-runtime-class", render.DefaultVMRuntimeClass, "RuntimeClass of the services with isolation vm")
	fl.Uint16Var(&f.RelayPort, "relay-port", 5051, "loopback port on each node for pulling from the members, without --registry")
	fl.StringVar(&f.ACMEEmail, "acme-email", "", "contact address of the ACME account, for routes with tls: auto")
	return cmd
}

// merge applies the flags to the settings of an earlier install, which are zero if there was none.
func (f *kubeInstallFlags) merge(old render.Settings, given *pflag.FlagSet) (s render.Settings, err error) {
	s, first := old, old.Namespace == ""
	set := func(flag string) bool { return first || given.Changed(flag) }
	for flag, field := range map[string][2]*string{
		"registry": {&s.Registry, &f.Registry}, "image": {&s.Image, &f.Image}, "acme-email": {&s.ACMEEmail, &f.ACMEEmail},
		"pull-secret": {&s.Options.PullSecret, &f.Options.PullSecret}, "busybox-image": {&s.Options.BusyBoxImage, &f.Options.BusyBoxImage},
		"replicated-storage-class": {&s.Options.ReplicatedClass, &f.Options.ReplicatedClass},
		"storage-class":            {&s.Options.StorageClass, &f.Options.StorageClass}, "shared-storage-class": {&s.Options.SharedStorageClass, &f.Options.SharedStorageClass},
		"vm-runtime-class": {&s.Options.VMRuntimeClass, &f.Options.VMRuntimeClass},
	} {
		if set(flag) {
			*field[0] = *field[1]
		}
	}
	for flag, size := range map[string]*resource.Quantity{"volume-size": &s.Options.VolumeSize, "state-size": &s.StateSize} {
		if text := given.Lookup(flag).Value.String(); set(flag) {
			if *size, err = parseClaimSize(flag, text); err != nil {
				return s, err
			}
		}
	}
	if s.Namespace, s.Registry = f.kubeFlags.Namespace, strings.TrimSuffix(s.Registry, "/"); set("relay-port") {
		s.RelayPort = f.RelayPort
	}
	_, badRegistry := image.ParseRef(s.Registry + "/image")
	switch {
	case s.Registry != "" && badRegistry != nil:
		return s, command.Usagef("--registry %s: want a registry and path, such as ghcr.io/me", s.Registry)
	case s.Registry == "" && s.Image == "":
		return s, command.Usagef("the nodes need Holdfast's image: name a registry to push it to with --registry, or see holdfast kube image --help")
	case f.binary != "" && (s.Registry == "" || f.Image != ""):
		return s, command.Usagef("--binary needs --registry, and cannot be used with --image")
	case s.RelayPort == 0:
		return s, command.Usagef("--relay-port 0: want a port number")
	case f.members != 0 && f.members != 1 && f.members != 3 && f.members != 5:
		return s, command.Usagef("--members %d: want 1, 3 or 5", f.members)
	case first:
	case f.members != 0 && f.members < len(old.Members):
		return s, command.Usagef("--members %d: the installation has %d, and cannot shrink", f.members, len(old.Members))
	case s.StateSize.Cmp(old.StateSize) != 0:
		return s, command.Usagef("--state-size: it is fixed at %s; resize the members' claims with kubectl", &old.StateSize)
	case s.Registry != old.Registry || s.RelayPort != old.RelayPort:
		return s, command.Usagef("--registry and --relay-port cannot be changed, because deployed releases name their images there")
	}
	return s, nil
}

func parseClaimSize(flag, text string) (resource.Quantity, error) {
	size, err := resource.ParseQuantity(text)
	if err != nil || size.Value() < 1<<20 {
		return size, command.Usagef("--%s %s: want a size such as 500Mi or 10Gi", flag, text)
	}
	return size, nil
}

func install(ctx context.Context, cli *command.CLI, f *kubeInstallFlags, given *pflag.FlagSet) error {
	all, err := cli.Contexts()
	if err = cmp.Or(err, command.CheckContextName(f.name)); err != nil {
		return err
	}
	in, err := f.open(cli)
	if err != nil {
		return err
	}
	if saved, err := all.Read(f.name); err == nil && (saved.Kubernetes == nil || saved.Kubernetes.Context != in.Client.Context || saved.Kubernetes.Namespace != in.Namespace) {
		return holdfast.Errorf(holdfast.ErrConflict, "context %s belongs to another cluster: choose another --name, or run holdfast context rm %[1]s", f.name)
	}
	ctx, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	old, err := in.Settings(ctx)
	if err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		return err
	}
	settings, err := f.merge(old, given)
	if err != nil {
		return err
	}
	if f.members = cmp.Or(f.members, len(old.Members)); f.members == 0 {
		if f.members, err = in.DefaultMembers(ctx); err != nil {
			return err
		}
	}
	cli.Note("installing in namespace %s of Kubernetes context %s", in.Namespace, in.Client.Context)
	if settings.Registry != "" && f.Image == "" {
		own, err := packSelf(f.binary, settings.Registry)
		if err != nil {
			return err
		}
		cli.Note("pushing %s", own.Ref)
		if settings.Image, err = own.Ref, own.Push(ctx); err != nil {
			return err
		}
	}
	if err := in.Install(ctx, settings, f.members, func(what string) { cli.Note("  %s", what) }); err != nil {
		return err
	}
	return saveKubeContext(ctx, cli, all, f, in)
}

// saveKubeContext makes the installation the current context. It adds an admin, unless the context has one for this cluster.
func saveKubeContext(ctx context.Context, cli *command.CLI, all command.ContextStore, f *kubeInstallFlags, in *kube.Installation) error {
	member := in.API(render.MemberName(0))
	defer member.Close()
	view, err := member.Cluster(ctx)
	if err != nil {
		return err
	}
	saved, err := all.Read(f.name)
	if err != nil || saved.Cluster != view.ID || cli.Now().After(saved.Expires()) {
		request := api.UserRequest{Name: "admin-" + strings.ToLower(rand.Text()[:6]), Role: holdfast.RoleAdmin, Lifetime: int((90 * 24 * time.Hour).Seconds())}
		if saved, _, err = command.NewContext(request, func(r api.UserRequest) (api.UserGrant, error) { return member.AddUser(ctx, r) }); err != nil {
			return err
		}
	}
	// The context must lead here whichever kubeconfig is selected later.
	saved.Kubernetes = &cluster.Kubernetes{Kubeconfig: in.Client.File, Context: in.Client.Context, Namespace: in.Namespace}
	if err := cmp.Or(all.Write(f.name, saved), all.Use(f.name)); err != nil {
		return err
	}
	info, err := member.Info(ctx)
	if err != nil {
		return err
	}
	cli.Printf("Holdfast %s runs on Kubernetes with %s; its gateways are at %s\n", info.Version, output.Plural(f.members, "member"), info.Address)
	for _, p := range info.Problems {
		cli.Note("%s %s; %s", cli.ErrStyle().Yellow("note:"), p.What, p.Advice)
	}
	if info.Version != cli.Version {
		cli.Note("%s this CLI is %s; to upgrade the members, pass a new --image", cli.ErrStyle().Yellow("note:"), cli.Version)
	}
	cli.Printf("%s is now the current context: holdfast up deploys there\n", f.name)
	return nil
}

func packSelf(binary, registry string) (_ kube.OwnImage, err error) {
	if binary == "" {
		if binary, err = os.Executable(); err != nil {
			return kube.OwnImage{}, err
		}
	}
	return kube.PackSelf(binary, registry)
}

func imageCommand(cli *command.CLI) *cobra.Command {
	var output, binary string
	cmd := &cobra.Command{
		Use: "image -o FILE", Short: "Write Holdfast's own image to an archive, for a cluster without a registry", Args: command.Args(0, 0),
		Long: "Prints the image's name. Import the archive on every node, and pass that name to holdfast kube install --image.",
		Example: "  holdfast kube image -o holdfast.tar\n" +
			"  kind load image-archive holdfast.tar            or on each node: ctr -n k8s.io images import holdfast.tar",
		RunE: func(*cobra.Command, []string) error {
			if output == "" {
				return command.Usagef("name the archive with --output")
			}
			own, err := packSelf(binary, image.LocalHost)
			if err != nil {
				return err
			}
			if err := command.WriteFile(output, own.Save); err != nil {
				return command.Usagef("--output: %s", err)
			}
			cli.Printf("%s\n", own.Ref)
			return nil
		},
	}
	cmd.Flags().StringVarP(&output, "output", "o", "", "file to write")
	cmd.Flags().StringVar(&binary, "binary", "", "holdfast binary for the nodes' system (default: this one)")
	return cmd
}

func uninstallCommand(cli *command.CLI) *cobra.Command {
	var f kubeFlags
	var data, force bool
	cmd := &cobra.Command{
		Use: "uninstall", Short: "Stop Holdfast and its apps on Kubernetes, and keep their data", Args: command.Args(0, 0),
		Long: "A later holdfast kube install brings the apps back, with their volumes and sessions. --delete-data also deletes those.\n" +
			"Namespaces are never deleted.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			in, err := f.open(cli)
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), f.timeout)
			defer cancel()
			if err := in.CheckInstalled(ctx); err != nil {
				return err
			}
			what := map[bool]string{false: "Stop Holdfast and all its apps", true: "Delete Holdfast, all its apps and all their volumes"}[data]
			if !force {
				if err := cli.Confirm(fmt.Sprintf("%s (namespace %s of Kubernetes context %s)?", what, in.Namespace, in.Client.Context)); err != nil {
					return err
				}
			}
			if err := in.Uninstall(ctx, data, func(what string) { cli.Note("%s", what) }); err != nil {
				return err
			}
			cli.Printf("%s\n", map[bool]string{
				false: "Holdfast is uninstalled; its data is kept, and holdfast kube install brings the apps back", true: "Holdfast and its data are deleted",
			}[data])
			return nil
		},
	}
	f.register(cmd.Flags())
	cmd.Flags().BoolVar(&data, "delete-data", false, "also delete the claims of all apps, and the cluster state with its sessions")
	cmd.Flags().BoolVar(&force, "force", false, "do not ask for confirmation")
	return cmd
}

// Package kube implements `holdfast kube`, which installs Holdfast on Kubernetes and exports apps as manifests.
package kube

import (
	"bytes"
	"context"
	"io"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/kube"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast kube`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	cmd := command.Group("kube", "Run Holdfast on Kubernetes, or export an app for it")
	for _, sub := range []*cobra.Command{installCommand(cli), uninstallCommand(cli), imageCommand(cli)} {
		sub.Annotations = map[string]string{command.NoProject: "true"}
		cmd.AddCommand(sub)
	}
	cmd.AddCommand(exportCommand(cli))
	return cmd
}

func exportCommand(cli *command.CLI) *cobra.Command {
	var opt kube.ExportOptions
	var output, volumeSize string
	cmd := &cobra.Command{
		Use: "export", Short: "Print the app as Kubernetes manifests", Args: command.Args(0, 0),
		Long: "Translates the Compose file to manifests that need no Holdfast in the cluster. They contain the app's secrets.\n" +
			"A setting that Kubernetes cannot express is an error, with its file and line. Needs no agent, root or kubeconfig.",
		Example: "  holdfast kube export | kubectl apply -f -\n" +
			"  holdfast kube export --push ghcr.io/me --gateway infra/public -o app.yaml\n" +
			"  holdfast kube export --save images -o app.yaml     for a cluster without a registry",
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if opt.VolumeSize, err = parseClaimSize("volume-size", volumeSize); err != nil {
				return err
			}
			if err := checkExportFlags(&opt); err != nil {
				return err
			}
			if cli.JSON {
				return command.Usagef("--json: the manifests are YAML")
			}
			return export(cmd.Context(), cli, opt, output)
		},
	}
	f := cmd.Flags()
	f.StringVarP(&output, "output", "o", "", "write to this file, readable only by you")
	f.StringVarP(&opt.Namespace, "namespace", "n", "", "existing namespace to use (default: create one named after the app)")
	f.StringVar(&opt.Gateway, "gateway", "", "[NAMESPACE/]NAME of the Gateway that routes attach to")
	f.StringVar(&opt.Push, "push", "", "build the project's images, and push them below this REGISTRY/PATH")
	f.StringVar(&opt.Save, "save", "", "build the project's images, and write an archive of each to this directory")
	f.BoolVar(&opt.NoBuild, "no-build", false, "use the project's images under their image keys; they are pushed already")
	f.BoolVar(&opt.Offline, "offline", false, "do not ask registries for the health checks, ports and volumes of images")
	f.StringVar(&opt.Arch, "arch", runtime.GOARCH, "architecture of the nodes: amd64 or arm64")
	f.StringVar(&opt.PullSecret, "pull-secret", "", "existing secret with the credentials for pulling images")
	f.StringVar(&volumeSize, "volume-size", "10Gi", "size of each volume's claim")
	f.StringVar(&opt.StorageClass, "storage-class", "", "storage class of volumes (default: the cluster's)")
	f.StringVar(&opt.ReplicatedClass, "replicated-storage-class", "", "storage class of volumes with x-holdfast.replicas (default: refuse those)")
	f.StringVar(&opt.SharedStorageClass, "shared-storage-class", "", "ReadWriteMany class for volumes that pods share (default: run those on one node)")
	f.StringVar(&opt.VMRuntimeClass, "vm-runtime-class", render.DefaultVMRuntimeClass, "RuntimeClass of the services with isolation vm")
	f.StringVar(&opt.BusyBoxImage, "busybox-image", render.DefaultBusyBoxImage, "image with a static BusyBox, for init containers")
	f.StringVar(&opt.KubectlImage, "kubectl-image", render.DefaultKubectlImage, "kubectl image, for waiting on depends_on")
	f.BoolVar(&opt.SkipUnsupported, "skip-unsupported", false, "leave out what Kubernetes cannot express, with a warning")
	f.Lookup("arch").DefValue = "this machine's"
	return cmd
}

func checkExportFlags(opt *kube.ExportOptions) error {
	if opt.Push != "" && opt.Save != "" || opt.NoBuild && opt.Push+opt.Save != "" {
		return command.Usagef("use only one of --push, --save and --no-build")
	}
	if command.OneOf(opt.Arch, "amd64", "arm64") != nil {
		return command.Usagef("--arch %s: want amd64 or arm64", opt.Arch)
	}
	if opt.Push = strings.TrimSuffix(opt.Push, "/"); opt.Push != "" {
		if _, err := image.ParseRef(opt.Push + "/image"); err != nil {
			return command.Usagef("--push %s: want a registry and path, such as ghcr.io/me", opt.Push)
		}
	}
	if opt.Namespace != "" && len(validation.IsDNS1123Label(opt.Namespace)) > 0 {
		return command.Usagef("--namespace %s: want lower-case letters, digits and dashes", opt.Namespace)
	}
	for _, name := range [][2]string{
		{"gateway", strings.Replace(opt.Gateway, "/", ".", 1)}, {"pull-secret", opt.PullSecret},
		{"replicated-storage-class", opt.ReplicatedClass},
		{"storage-class", opt.StorageClass}, {"shared-storage-class", opt.SharedStorageClass}, {"vm-runtime-class", opt.VMRuntimeClass},
	} {
		if name[1] != "" && len(validation.IsDNS1123Subdomain(name[1])) > 0 {
			return command.Usagef("--%s: want the name of a Kubernetes object: lower-case letters, digits, dashes and dots", name[0])
		}
	}
	return nil
}

// export exports the whole app, because a service's kind and placement depend on the others.
func export(ctx context.Context, cli *command.CLI, opt kube.ExportOptions, output string) error {
	load := cli.LoadOptions(ctx)
	load.ProjectName, load.Platform = cli.App, func() string { return "linux/" + opt.Arch }
	p, err := cli.Load(ctx, load)
	if err != nil {
		return err
	}
	cli.PrintProjectNotes(p)
	opt.Published = func(where string) { cli.Note("published %s", where) }
	opt.Build = func(ctx context.Context, service string, src holdfast.ImageSource) (io.ReadCloser, error) {
		cli.Note("building %s", service)
		built, err := cli.Build(ctx, src, deploy.BuildOptions{Arch: opt.Arch})
		return built.Tar, err
	}
	if output != "" && output != "-" {
		if opt.Output, err = filepath.Abs(output); err != nil {
			return err
		}
	}
	exported, err := kube.Export(ctx, p, opt)
	if err != nil {
		return err
	}
	for _, n := range exported.Notes {
		cli.Note("%s %s", cli.ErrStyle().Yellow("note:"), n)
	}
	for _, n := range exported.Warnings {
		cli.Note("%s %s", cli.ErrStyle().Red("warning:"), n)
	}
	if output == "" || output == "-" {
		_, err = cli.Stdout.Write(exported.Manifests)
		return err
	}
	if err := command.CopyToFile(output, bytes.NewReader(exported.Manifests)); err != nil {
		return command.Usagef("--output: %s", err)
	}
	return nil
}

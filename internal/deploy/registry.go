package deploy

import (
	"context"
	"fmt"
	"strings"

	"github.com/holdfast/holdfast/pkg/api"
)

// pullImage pulls what a service needs. It is held until the service's release is stored.
func (d *Deployer) pullImage(ctx context.Context, n *need) (string, error) {
	opt := api.PullOptions{Policy: n.policy, Hold: true}
	if _, err := d.Client.Image(ctx, n.ref); err == nil && (n.policy == "" || n.policy == "missing") {
		img, err := d.Client.Pull(ctx, n.ref, opt, func(api.PullProgress) {})
		return pinned(n.ref, img), err
	}
	img, err := d.pull(ctx, n.ref, opt, func(err error) error { return fmt.Errorf("service %s: %w", n.service, err) })
	return pinned(n.ref, img), err
}

// Pull has the agent pull an image with the user's credentials. policy is "always" or "missing".
func (d *Deployer) Pull(ctx context.Context, ref, policy string) (api.Image, error) {
	return d.pull(ctx, ref, api.PullOptions{Policy: policy}, func(err error) error { return err })
}

// pull pulls one image as a task. wrap adds context to an error.
func (d *Deployer) pull(ctx context.Context, ref string, opt api.PullOptions, wrap func(error) error) (api.Image, error) {
	task := d.Progress.Start("pull " + ref)
	opt.Auth = d.Credentials(ctx, ref)
	img, err := d.Client.Pull(ctx, ref, opt, layerProgress(task))
	if err != nil {
		err = wrap(err)
	}
	task.Finish(Result{Image: &img, Err: taskError(ctx, err)})
	return img, err
}

// Push has the agent push an image to the registry that ref names, with the user's credentials.
func (d *Deployer) Push(ctx context.Context, ref string) error {
	task := d.Progress.Start("push " + ref)
	err := d.Client.Push(ctx, ref, d.Credentials(ctx, ref), layerProgress(task))
	task.Finish(Result{Err: taskError(ctx, err)})
	return err
}

// layerProgress returns a function that reports the latest step of a pull or push to task, with the bytes of all its layers.
func layerProgress(task Task) func(api.PullProgress) {
	layers := map[string]api.PullProgress{}
	return func(last api.PullProgress) {
		layers[last.Layer] = last
		var current, total int64
		for id, l := range layers {
			if id != "" {
				current += l.Bytes
				total += l.Total
			}
		}
		task.Update(strings.TrimSpace(last.Phase+" "+last.Detail), current, total)
	}
}

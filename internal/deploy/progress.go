package deploy

import (
	"context"
	"errors"

	"github.com/holdfast/holdfast/pkg/api"
)

// Progress receives a Deployer's reports. Its methods, and those of its tasks, are called from several goroutines.
type Progress interface {
	// Start reports that a task, such as "pull nginx:1.27", has begun.
	Start(name string) Task
	// Show reports the state of the app that is waited for. v is nil once the app is gone.
	Show(v *api.AppView)
}

// Task receives the progress of one build, pull or upload.
type Task interface {
	// Update reports the current step, and how many of its bytes are done. total is 0 if it is unknown.
	Update(step string, current, total int64)
	// Finish reports the task's end.
	Finish(Result)
}

// Result is the outcome of a task.
type Result struct {
	Image  *api.Image // that the task stored on the agent, or nil
	Detail string     // a remark, such as "unchanged"
	Err    error
}

// ErrStopped is the error in the Result of a task that was canceled, by the user or because another task failed.
var ErrStopped = errors.New("stopped")

// taskError returns the error to report for a task: ErrStopped if it failed after ctx was canceled.
func taskError(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return ErrStopped
	}
	return err
}

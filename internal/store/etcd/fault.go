package etcd

import (
	"errors"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/holdfast/holdfast/internal/sys/zaplog"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// fault intercepts the errors on which etcd would exit the process. The goroutine that hits one
// exits instead, and the member becomes unusable.
type fault struct {
	log      *slog.Logger
	happened chan struct{}

	once  sync.Once
	cause error
}

func newFault(log *slog.Logger) *fault {
	return &fault{log: log, happened: make(chan struct{})}
}

func (f *fault) err() error {
	select {
	case <-f.happened:
		return f.cause
	default:
		return nil
	}
}

// logger returns the logger for etcd. Warnings and errors go to slog, and fatal errors also trip f.
// Each message is limited to two per minute, because etcd reports an unreachable member ten times
// per second.
func (f *fault) logger() *zap.Logger {
	core := zaplog.NewCore(f.log, "etcd: ", expected...)
	return zap.New(zapcore.NewSamplerWithOptions(core, time.Minute, 2, 0), zap.WithFatalHook(f), zap.WithPanicHook(f))
}

// OnWrite implements zapcore.CheckWriteHook.
func (f *fault) OnWrite(entry *zapcore.CheckedEntry, fields []zapcore.Field) {
	f.trip(holdfast.Errorf(holdfast.ErrUnavailable, "%s%w", entry.Message, causeOf(fields)))
	runtime.Goexit()
}

func (f *fault) trip(cause error) {
	f.once.Do(func() {
		f.cause = cause
		close(f.happened)
	})
}

// causeOf returns the error among fields, with ": " before its text.
func causeOf(fields []zapcore.Field) error {
	for _, field := range fields {
		if err, ok := field.Interface.(error); ok && field.Type == zapcore.ErrorType {
			return holdfast.Errorf(err, ": %w", err)
		}
	}
	return errors.New("")
}

// expected lists the warnings that etcd logs on every first start. Its files have no schema version
// until the first snapshot.
var expected = []string{
	"Failed to detect schema version",
	"failed to update storage version",
	"Failed to detect storage schema version. Please wait till wal snapshot before upgrading cluster.",
}

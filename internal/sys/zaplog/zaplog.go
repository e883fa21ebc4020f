// Package zaplog forwards the warnings and errors of libraries that log with zap to slog.
//
// May import only the standard library and go.uber.org/zap.
package zaplog

import (
	"context"
	"log/slog"
	"slices"

	"go.uber.org/zap/zapcore"
)

// NewCore returns a core that writes warnings and errors to log, with prefix before each message.
// It drops the messages in ignore.
func NewCore(log *slog.Logger, prefix string, ignore ...string) zapcore.Core {
	return core{log: log, prefix: prefix, ignore: ignore}
}

type core struct {
	log    *slog.Logger
	prefix string
	ignore []string
	fields []zapcore.Field
}

func (c core) Enabled(level zapcore.Level) bool { return level >= zapcore.WarnLevel }

func (c core) With(fields []zapcore.Field) zapcore.Core {
	c.fields = slices.Concat(c.fields, fields)
	return c
}

func (c core) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(entry.Level) && !slices.Contains(c.ignore, entry.Message) {
		return checked.AddCore(entry, c)
	}
	return checked
}

func (c core) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	enc := zapcore.NewMapObjectEncoder()
	for _, field := range slices.Concat(c.fields, fields) {
		field.AddTo(enc)
	}
	attrs := make([]slog.Attr, 0, len(enc.Fields))
	for key, value := range enc.Fields {
		attrs = append(attrs, slog.Any(key, value))
	}
	level := slog.LevelWarn
	if entry.Level > zapcore.WarnLevel {
		level = slog.LevelError
	}
	c.log.LogAttrs(context.Background(), level, c.prefix+entry.Message, attrs...)
	return nil
}

func (c core) Sync() error { return nil }

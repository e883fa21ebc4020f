package raftgroup

import (
	"fmt"
	"log/slog"
	"os"
)

// raftPanic is what raft panics with when one of its invariants is broken.
type raftPanic string

// raftLog adapts raft's logger to slog. Info and warning messages are logged at debug level.
type raftLog struct{ log *slog.Logger }

func (l raftLog) Debug(v ...any)                   {}
func (l raftLog) Debugf(format string, v ...any)   {}
func (l raftLog) Info(v ...any)                    { l.log.Debug(fmt.Sprint(v...)) }
func (l raftLog) Infof(format string, v ...any)    { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l raftLog) Warning(v ...any)                 { l.log.Debug(fmt.Sprint(v...)) }
func (l raftLog) Warningf(format string, v ...any) { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l raftLog) Error(v ...any)                   { l.log.Error(fmt.Sprint(v...)) }
func (l raftLog) Errorf(format string, v ...any)   { l.log.Error(fmt.Sprintf(format, v...)) }
func (l raftLog) Panic(v ...any)                   { panic(raftPanic(fmt.Sprint(v...))) }
func (l raftLog) Panicf(format string, v ...any)   { panic(raftPanic(fmt.Sprintf(format, v...))) }

func (l raftLog) Fatal(v ...any) {
	l.log.Error(fmt.Sprint(v...))
	os.Exit(1)
}

func (l raftLog) Fatalf(format string, v ...any) {
	l.log.Error(fmt.Sprintf(format, v...))
	os.Exit(1)
}

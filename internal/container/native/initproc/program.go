//go:build linux

package initproc

// An Op is one step of a program: a system call, or one of the Op… numbers below.
//
// Memory that a call reads or writes is part of the program's image, and pointers are offsets into
// it. The table at Header.Relocs lists every pointer in the image, including op arguments. A set
// bit in Regs marks an argument as a register number instead of a value.
type Op struct {
	NR    uint32
	Flags uint16
	Regs  uint8 // bit i: Args[i] is a register
	Dst   uint8 // register that receives the result; NoReg for none
	Okay  int32 // this errno counts as success, and result 0
	Skip  int32 // number of ops to skip on success
	Args  [6]uint64
}

// Flags of an Op.
const (
	// IgnoreError continues after any error.
	IgnoreError = 1 << iota
	// Try continues if the file is missing or not executable, and remembers EACCES for OpFail.
	Try
	// MinusOne stores ^0 in Dst when the call failed and that was ignored.
	MinusOne
)

// NoReg as Dst discards the result.
const NoReg = 0xff

// Registers is the number of registers. The first ones hold the descriptors sent with the program;
// register 0 is the program itself.
const Registers = 48

// Op numbers that are not system calls.
const (
	// OpFork clones with Args[0] as clone flags. The parent replies with the child's PID and exits.
	// It must be the last op: the child then waits for the next program, so its replies follow the
	// parent's.
	OpFork = 1<<16 + iota
	// OpInit forks, and the child continues the program. The parent becomes a PID 1 that reaps
	// zombies, forwards signals to the child, and exits with the child's status.
	OpInit
	// OpHold makes the process a PID 1 that reaps zombies and exits with 0 on any signal but
	// SIGCHLD. It must be the last op.
	OpHold
	// OpReply replies with success and the registers, then waits for the next program.
	OpReply
	// OpFail fails with the error that Try remembered, else with Args[0].
	OpFail
	// OpByte fails with errno Args[2] unless the byte at Args[0] equals Args[1].
	OpByte
	// OpExit exits with status Args[0].
	OpExit

	// Ops is the number of special ops. It doubles as the program format's version.
	Ops = iota
)

// Header is the message that announces a program. It carries descriptors, of which the first is the
// program's image.
type Header struct {
	Size   uint64 // of the image
	Ops    uint64 // offset of the first Op
	NumOps uint64
	Relocs uint64 // offset of the relocation table
	NumRel uint64
}

// Reply is a child's reply to a program, followed by its registers. A successful execve closes the
// socket instead.
type Reply struct {
	Index int32 // of the op that failed
	Errno int32 // 0: success
	PID   int64 // of OpFork's child
}

// MaxFiles is how many descriptors can come with one program.
const MaxFiles = 14

// FirstFree is the lowest descriptor that a child does not use for its standard streams or sockets.
const FirstFree = 5

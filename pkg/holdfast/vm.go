package holdfast

// Values of Spec.Isolation. The empty value means IsolationContainer.
const (
	IsolationContainer = "container" // replicas share the node's kernel
	IsolationVM        = "vm"        // each replica runs in a virtual machine with its own kernel
)

// Accelerator is how a node executes the code of its virtual machines.
type Accelerator string

// Accelerators.
const (
	KVM       Accelerator = "kvm"       // hardware virtualization
	Emulation Accelerator = "emulation" // QEMU's TCG: slow, and not a security boundary
)

// Memory of a replica with IsolationVM, in bytes.
const (
	VMDefaultMemory = 512 << 20 // available to the service if it sets no memory limit
	VMOverhead      = 256 << 20 // the most that the guest's kernel and QEMU add to the service's memory
)

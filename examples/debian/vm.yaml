# The same nginx in a virtual machine. See docs/guides/vm-isolation.md.
#
#   sudo holdfast node vm setup
#   holdfast up -f examples/debian/compose.yaml -f examples/debian/vm.yaml
#   holdfast exec -f examples/debian/compose.yaml web uname -r
services:
  web:
    x-holdfast: {isolation: vm}

"""What holds for a VM, and what a change would do to that; see docs/internals/promises.md."""

"""VMs of this host: QEMU, images, disks, networks, snapshots. No tasks, policies or peers."""

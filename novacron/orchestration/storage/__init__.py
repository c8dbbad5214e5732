"""The disks of VMs: snapshots, clones, moves, exports, the trash, and the state of pools."""

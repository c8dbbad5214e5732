"""Work on a running guest: migrate or save its memory; mirror, layer and plug its disks."""

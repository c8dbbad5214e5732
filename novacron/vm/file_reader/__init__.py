"""The reader: a small hidden VM that reads files from a guest's disks, so that no host has to."""

"""What became of a VM. It is derived from the records of other features, and stores nothing."""

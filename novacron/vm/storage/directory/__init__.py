"""Directory pools of qcow2 files. Only this package knows about backing chains and merging."""

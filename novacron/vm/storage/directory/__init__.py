"""Directory pools of qcow2 files. Only this package follows and merges backing chains."""

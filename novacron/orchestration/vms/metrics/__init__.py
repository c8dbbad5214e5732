"""Usage and fault metrics of the host and its VMs, for graphs and alert rules."""

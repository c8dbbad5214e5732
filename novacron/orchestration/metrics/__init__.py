"""Usage and troubles of the host and its machines, for graphs and alert rules."""

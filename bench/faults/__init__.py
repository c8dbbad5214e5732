"""The cost of a simulated fault and of a real one."""

"""Measures the load of hosts and VMs, and plans and runs the migrations that balance it."""

"""Fail-over: restarts the VMs of a lost node on other nodes, once the fence allows it."""

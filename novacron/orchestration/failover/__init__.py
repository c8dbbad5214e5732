"""Fail-over: restarts the VMs of a lost node on other nodes, with fencing against double starts."""

"""Detects the node's network mode (datacenter, internet or hybrid) from measurements."""

"""Manages this node's VMs: durable tasks, and the agent that enforces their desired state."""

"""Manages this node's virtual machines: durable tasks, and the agent that holds each
machine to the state its operator wants."""

"""Lets root and the administrators' group run every command on a node that has its own user."""

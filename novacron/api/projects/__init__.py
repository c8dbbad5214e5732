"""Confines each call to its caller's projects; ``docs/internals/projects.md`` has the design."""

"""The durable queue for work that outlasts a call, with progress and undo steps."""

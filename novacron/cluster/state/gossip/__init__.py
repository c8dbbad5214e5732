"""Single-writer records that spread by gossip and need no quorum."""

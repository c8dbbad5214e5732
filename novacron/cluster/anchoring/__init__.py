"""Audit log checkpoints in the shared database, which reveal a rewritten log."""

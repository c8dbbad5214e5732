"""The audit log: writing, retention, verification and export."""

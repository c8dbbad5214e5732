"""Commands for tokens, roles, keys, certificates and the audit log."""

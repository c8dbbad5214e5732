"""``novacron doctor``: host checks, run by the node so that its real sandbox applies."""

"""``novacron cluster maintain``. It uses only released operations, so it can upgrade older nodes."""

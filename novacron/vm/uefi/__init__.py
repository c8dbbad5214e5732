"""A VM's UEFI variables: their file, and the Secure Boot keys in it."""

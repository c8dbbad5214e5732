"""A model of a VM's whole life, with all features at once."""

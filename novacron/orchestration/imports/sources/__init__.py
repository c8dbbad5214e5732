"""Other hypervisors that the cluster reaches over SSH, and the imports of their VMs."""

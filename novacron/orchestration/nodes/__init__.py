"""The other nodes of the cluster: their capacity, the VMs that they run, and calls to them."""

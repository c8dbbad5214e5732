"""The cluster's hosts: their capacity and the VMs that they run."""

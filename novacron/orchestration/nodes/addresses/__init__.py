"""A node's addresses on the cluster's two networks: shows them, probes the paths, changes one."""

"""Guest networks: a cluster with real guests in namespaces, and what is measured on it."""

"""A client for etcd's JSON gateway."""

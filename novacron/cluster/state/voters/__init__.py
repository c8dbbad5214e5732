"""Runs etcd on the voters and learners, and changes the membership one node at a time."""

"""Lets etcd use both networks of a voter; ``docs/internals/state.md`` gives the reasons.

``supervisor``  in the node: runs the relay and tells it the members' addresses
``restart``     in the node: the one restart that etcd needs, a voter at a time
``relay``       a process of its own: etcd's proxy, and its port on the second address
``choice``      in the relay: which path carries the connections to a member
``links``       in the relay: how both paths are dialled and probed
"""

"""Cluster membership, trust and shared state.

``first_node``, ``join``, ``separation``   commands that create or join a cluster, or detach a clone
``addressed_token``, ``host_settings``     the token of ``cluster add``, and what ``cluster join`` configures
``trust``                                  the component that renews certificates and distributes revocations
``tokens``, ``checkpointer``               API tokens and audit checkpoints in the shared database
``state_tokens``                           API tokens in the cluster state
``state``, ``fence``                       the cluster state, and host fencing
``collections``                            typed records in that state, with a replica on every node
``members``                                the collection of the nodes' names, addresses and removals
"""

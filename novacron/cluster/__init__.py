"""Who the nodes of a cluster are, and what they share.

``first_node``, ``join``, ``separation``   commands that found a cluster, enter one, or split off a copy
``addressed_token``, ``host_settings``     the token of ``cluster add``, and what ``cluster join`` configures
``trust``                                  the component that renews certificates and spreads revocations
``tokens``, ``checkpointer``               API tokens and audit checkpoints in the shared database
``state_tokens``                           API tokens in the shared state
``state``, ``fence``                       the state that the nodes agree on, and fencing a host
``collections``                            typed records in that state, with a copy on every node
``members``                                the collection of the nodes' names, addresses and removals
"""

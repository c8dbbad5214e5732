"""The five components of the post_init phase, which run last before READY.

Each is a component that depends on the one before it, so the graph holds their order: system health
check, startup metrics, service discovery, background jobs, ready signal.
"""

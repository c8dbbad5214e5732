"""The five components of the post_init phase, which run last before READY.

Each depends on the previous: system health, startup metrics, discovery, jobs, ready signal.
"""

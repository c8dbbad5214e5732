"""Benchmarks of state synchronisation (ASS): Raft and gossip."""

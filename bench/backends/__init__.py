"""Benchmarks of the database and the cache, also while their servers fail."""

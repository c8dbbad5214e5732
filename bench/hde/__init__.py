"""Benchmarks of compression and deduplication (HDE), and their test data."""

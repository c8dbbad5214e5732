"""Benchmarks of bandwidth prediction (PBA), and training of the shipped model."""

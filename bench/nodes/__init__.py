"""Runs and observes node processes for benchmarks and tests."""

"""Benchmarks of REST, gRPC, events and the web page."""

"""Context managers that run private instances of real servers for benchmarks and tests."""

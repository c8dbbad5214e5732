"""VM placement (ITP): pure decisions over records, without clocks, sockets or tasks."""

"""The ML engine: trains, stores and serves the bandwidth (PBA) and lifetime (ITP) models."""

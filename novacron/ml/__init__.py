"""The ML engine: trains, keeps and serves the models of bandwidth (PBA) and of lifetimes (ITP)."""

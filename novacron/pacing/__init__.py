"""How often and how fast: token buckets and back-off. Pure."""

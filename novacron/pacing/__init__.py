"""How often, how fast and how long: token buckets, back-off and timeouts."""

"""How often, how fast and how long: clocks, token buckets, back-off and timeouts."""

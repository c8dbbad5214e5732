"""The cost of each disk operation on a huge disk, against a small one with the same data."""

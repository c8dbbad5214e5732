"""Files: the formats of the node's own, their lock, and what a full disk or a hung mount does to them."""

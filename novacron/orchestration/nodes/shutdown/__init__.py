"""``cluster shutdown``: shuts down all guests in their order, then stops all nodes."""

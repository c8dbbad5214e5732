"""A Hypothesis state machine that drives two real nodes, and knows the bytes of every disk."""

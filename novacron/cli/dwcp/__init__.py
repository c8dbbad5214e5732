"""Commands for file transfers, and for the links and encodings that carry them."""

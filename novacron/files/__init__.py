"""The node's own files: their formats, their lock, and what a full disk leaves of them."""

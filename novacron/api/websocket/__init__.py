"""The streams of a node, over WebSocket."""

"""The node's WebSocket streams."""

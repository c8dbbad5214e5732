"""Outbound HTTP connections, and the proxies that they go through."""

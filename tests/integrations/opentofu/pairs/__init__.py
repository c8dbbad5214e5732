"""Pairs of configurations, of which OpenTofu's plan must tell the truth."""

"""Pools, images and disk files. Nothing here needs a running guest."""

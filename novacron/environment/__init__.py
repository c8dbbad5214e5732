"""A node's host: detected facts, node identity, resource checks and listening ports."""

from novacron.environment.detection import Environment
from novacron.environment.identity import Identity
from novacron.environment.resources import Resources

__all__ = ["Environment", "Identity", "Resources"]

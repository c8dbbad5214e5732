"""The host of a node: detected facts, the node's identity, the check of resources, listening ports."""

from __future__ import annotations

from novacron.environment.detection import Environment
from novacron.environment.identity import Identity
from novacron.environment.resources import Resources

__all__ = ["Environment", "Identity", "Resources"]

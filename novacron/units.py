"""Binary size units, and the type of a node id."""

from __future__ import annotations

from typing import NewType

NodeId = NewType("NodeId", str)
"""A node's stored UUID in canonical lower-case form; never derived from a hostname."""

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

"""Unit types, so that a signature says what a number means."""

from typing import NewType

Seconds = NewType("Seconds", float)  # a duration on a monotonic clock

Bytes = NewType("Bytes", int)
BitsPerSecond = NewType("BitsPerSecond", int)

NodeId = NewType("NodeId", str)  # a stored UUID in canonical lower case; never from a hostname
VmId = NewType("VmId", str)  # a VM's whole id; never its name or an id prefix

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB
TIB = 1024 * GIB

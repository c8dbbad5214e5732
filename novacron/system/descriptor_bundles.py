"""Passes more descriptors than fit into one message, as one socket in which they all wait."""

from __future__ import annotations

import array
import socket
from collections.abc import Sequence

DESCRIPTORS_PER_MESSAGE = 80  # what the launcher takes; the kernel's limit is 253


def pack(descriptors: Sequence[int]) -> int:
    """Return a bundle with copies of *descriptors*, for the caller to close. Raises OSError."""
    sender, bundle = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    with sender, bundle:
        for first in range(0, len(descriptors), DESCRIPTORS_PER_MESSAGE):
            socket.send_fds(sender, [b"+"], descriptors[first : first + DESCRIPTORS_PER_MESSAGE])
        return bundle.detach()


def unpack(bundle: int) -> list[int]:
    """Close *bundle* and return its descriptors; fewer if this process has too many open files."""
    descriptors = array.array("i")
    control_bytes = socket.CMSG_LEN(DESCRIPTORS_PER_MESSAGE * descriptors.itemsize)
    with socket.socket(fileno=bundle) as source:
        while True:
            data, control, _, _ = source.recvmsg(1, control_bytes, socket.MSG_CMSG_CLOEXEC)
            if not data:
                return list(descriptors)
            for _, _, packed in control:
                descriptors.frombytes(packed)

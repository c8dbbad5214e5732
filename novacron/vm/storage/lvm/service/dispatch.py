"""Parses requests strictly, and finds their handlers.

To add requests, give a module of this package ``HANDLERS``, which maps each request's record to a
function of a ``Call`` and the request, and list the module in ``_MODULES``. Each handler runs in a
thread of its own, and returns the result.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from types import UnionType
from typing import Any, cast, get_args, get_origin, get_type_hints

from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.lvm.service import (
    group_changes,
    queries,
    queueing,
    reservations,
    restoring,
    volume_changes,
    wiping,
)
from novacron.vm.storage.lvm.service.host import Call
from novacron.vm.storage.lvm.service.messages import UNIT

MAX_REQUEST_BYTES = 4 * 1024**2

_MODULES = (
    queries,
    group_changes,
    volume_changes,
    wiping,
    reservations,
    queueing,
    restoring,
)
_UUID = re.compile(r"[A-Za-z0-9]{6}(-[A-Za-z0-9]{4}){5}-[A-Za-z0-9]{6}")

Handler = Callable[[Call, Any], dict[str, Any]]


class Dispatch:
    def __init__(self) -> None:
        self._kinds: dict[str, tuple[Any, dict[str, Any], Handler]] = {}
        for module in _MODULES:
            for record, handler in module.HANDLERS.items():
                hints = get_type_hints(record)
                types = {name: hints[name] for name in record._fields}
                self._kinds[record.kind] = record, types, handler

    def decode(self, message: bytes) -> tuple[Any, Handler]:
        """Return a request and its handler. Raises VmUnavailableError for anything unknown."""
        try:
            fields = json.loads(message) if len(message) <= MAX_REQUEST_BYTES else None
        except (ValueError, RecursionError):
            fields = None
        match fields:
            case {"kind": str(kind), **rest} if kind in self._kinds:
                values = cast("dict[str, Any]", rest)
                record, types, handler = self._kinds[kind]
                if (
                    values.keys() == types.keys()
                    and all(_has_type(values[name], types[name]) for name in types)
                    and ("group" not in values or _UUID.fullmatch(values["group"]))
                ):
                    return record(**values), handler
        raise VmUnavailableError(
            "the LVM service does not understand the request",
            why="it is malformed, or the service and the node run different releases",
            remedy=f"systemctl restart {UNIT}; VMs keep running",
        )


def _has_type(value: Any, wanted: Any) -> bool:
    origin, arguments = get_origin(wanted), get_args(wanted)
    if origin is UnionType:
        return any(_has_type(value, choice) for choice in arguments)
    if type(value) is not (origin or wanted):
        return False
    if origin is None:
        return True
    items = value.values() if origin is dict else value
    return all(_has_type(item, arguments[-1]) for item in items)

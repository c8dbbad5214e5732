"""The cluster's record of an alert receiver."""

from __future__ import annotations

from typing import Final, Literal

from novacron.cluster.collections.collection import SECRET_SUFFIX, Collection, SharedRecord


class ReceiverRecord(SharedRecord):
    """Only lists read the fields in clear; deliveries go where the sealed definition says."""

    kind: Literal["webhook", "mail", "alertmanager"]
    server: str
    to: tuple[str, ...] = ()
    sealed: str
    """The whole ``ReceiverDefinition`` in JSON."""


RECEIVERS: Final = Collection(f"alert-receivers{SECRET_SUFFIX}", ReceiverRecord)
"""By name, in lower case."""


def sealing_context(name: str) -> str:
    return f"alert receiver {name}"

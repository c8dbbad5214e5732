"""The cluster's record of an alert receiver."""

from __future__ import annotations

import shlex
from typing import Final, Literal

from novacron.cluster.collections.collection import (
    SECRET_SUFFIX,
    Collection,
    Note,
    Omitted,
    SharedRecord,
)


class ReceiverRecord(SharedRecord):
    """Only lists read the fields in clear; deliveries go where the sealed definition says."""

    kind: Literal["webhook", "mail", "alertmanager"]
    server: str
    to: tuple[str, ...] = ()
    sealed: str
    """The whole ``ReceiverDefinition`` in JSON."""


def _describe_omitted(name: str, receiver: ReceiverRecord) -> Note:
    # Even the host in a webhook's URL can be its secret.
    options = ["--url-file", "FILE"]
    if receiver.kind == "mail":
        options = ["--server", receiver.server]
        options += (word for address in receiver.to for word in ("--to", address))
    command = shlex.join(["novacron", "alerts", "receiver", "add", name, receiver.kind, *options])
    return Note(f"alert receiver {name}, with any login and TLS options that it had", command)


RECEIVERS: Final = Collection(
    f"alert-receivers{SECRET_SUFFIX}",
    ReceiverRecord,
    Omitted(Note("alert receivers", "novacron alerts receiver add NAME KIND"), _describe_omitted),
)
"""By name, in lower case."""


def sealing_context(name: str) -> str:
    return f"alert receiver {name}"

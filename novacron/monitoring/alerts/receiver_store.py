"""Adds, lists and removes the cluster's alert receivers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from novacron.errors import ConflictError, InvalidError, MonitoringError, NotFoundError
from novacron.monitoring.alerts.definition import ReceiverDefinition
from novacron.monitoring.alerts.records import RECEIVERS, ReceiverRecord, sealing_context
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.tasks import conditions

if TYPE_CHECKING:
    from novacron import responses

MAX_RECEIVERS: Final = 16
"""Every node sends to all of them at once."""


class ReceiverInvalidError(MonitoringError, InvalidError):
    """An alert receiver cannot work as it was given."""

    code = "monitoring.receiver_invalid"


class ReceiverNotFoundError(MonitoringError, NotFoundError):
    """The cluster has no alert receiver with that name."""

    code = "monitoring.receiver_not_found"
    missing = "alert_receiver"


class TooManyReceiversError(MonitoringError, ConflictError):
    """The cluster has as many alert receivers as it may."""

    code = "monitoring.too_many_receivers"


class ReceiverStore:
    def __init__(self, cluster: ClusterRecords) -> None:
        self._cluster = cluster

    async def list(self) -> responses.StoredAlertReceiverList:
        """List this node's replica of the receivers, which needs no quorum."""
        await self._cluster.load()
        records = sorted(self._cluster.view(RECEIVERS).items())
        return {"receivers": [_view(name, record) for name, record in records]}

    async def view(self, name: str) -> responses.StoredAlertReceiver:
        """Describe one receiver of that replica. Raises ReceiverNotFoundError."""
        await self._cluster.load()
        if (record := self._cluster.view(RECEIVERS).get(name := name.lower())) is None:
            raise _not_found_error(name)
        return _view(name, record)

    async def add(self, definition: ReceiverDefinition) -> responses.StoredAlertReceiver:
        """Store a receiver, or replace the one with its name. Raises MonitoringError, StateError.

        Until every node can open sealed secrets it is refused, and never stored in clear.
        """
        name = definition.name.lower()
        what = f"cannot add alert receiver {name}"
        if faults := "; ".join(definition.faults()):
            raise ReceiverInvalidError(
                what, why=faults, remedy="see `novacron alerts receiver add --help`"
            )
        collections = await self._cluster.start()
        if len((await collections.read_all(RECEIVERS)).keys() - {name}) >= MAX_RECEIVERS:
            raise TooManyReceiversError(
                what,
                why=f"a cluster has at most {MAX_RECEIVERS} alert receivers",
                remedy="remove one with `novacron alerts receiver remove`",
            )
        secrets = await self._cluster.secrets()
        record = ReceiverRecord(
            kind=definition.kind,
            server=definition.shown_server(),
            to=definition.to,
            sealed=await secrets.seal(definition.model_dump_json(), sealing_context(name)),
        )

        def replace(old: ReceiverRecord | None) -> ReceiverRecord:
            conditions.check_absent("alert receiver", exists=old is not None)
            return record

        await collections.update(RECEIVERS, name, replace)
        return _view(name, record)

    async def remove(self, name: str) -> responses.Deleted:
        """Forget a receiver and its secrets. Raises ReceiverNotFoundError or StateError."""
        name = name.lower()
        collections = await self._cluster.load()
        if collections is None or (await collections.read(RECEIVERS, name))[0] is None:
            raise _not_found_error(name)
        await collections.update(RECEIVERS, name, lambda _: None)
        return {"deleted": name}


def _view(name: str, record: ReceiverRecord) -> responses.StoredAlertReceiver:
    return {"name": name, "kind": record.kind, "server": record.server, "to": [*record.to]}


def _not_found_error(name: str) -> ReceiverNotFoundError:
    return ReceiverNotFoundError(
        f"the cluster has no alert receiver {name}",
        remedy="see `novacron alerts receiver list`; a node's own receivers are in its configuration",
    )

"""Turns the cluster's records of alert receivers into receivers of this node.

It uses only the node's replica and its keys, because alerts matter most when the quorum is lost.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, get_args

import trio

from novacron.config.schema import MailSettings, MonitoringSettings
from novacron.errors import NovaCronError
from novacron.monitoring.alerts.core import Alert
from novacron.monitoring.alerts.definition import ReceiverDefinition
from novacron.monitoring.alerts.receivers import (
    ALERTMANAGER_PATH,
    Alertmanager,
    AlertReceiver,
    Destination,
    Kind,
    MailReceiver,
    Webhook,
)
from novacron.monitoring.alerts.records import RECEIVERS, ReceiverRecord, sealing_context
from novacron.monitoring.alerts.state_file import ReceiverState
from novacron.monitoring.delivery import DeliveryError, LiteralEndpoint
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Loop
from novacron.security.keys.references import register

if TYPE_CHECKING:
    from novacron import responses

LOCAL_READ_SECONDS: Final = 5.0
"""For the replica to load, and for files with secrets: a hung disk must not stop the alerts."""


class UnusableReceiver(AlertReceiver):
    """Stands for a receiver that this node cannot open. It keeps the queue, and shows the cause."""

    def __init__(
        self, settings: MonitoringSettings, node: str, kind: Kind, target: str, cause: NovaCronError
    ) -> None:
        self.kind = kind
        super().__init__(settings, node, target)
        self.cause = cause

    def view(self) -> responses.AlertReceiver:
        """Show the cause at once, so that the operator learns of it before an alert is missed."""
        return {**super().view(), "error": str(self.cause)}

    def destinations(self) -> set[Destination]:
        return set()

    def leave_out(self, served: Collection[Destination]) -> bool:
        return True

    async def probe(self) -> None:
        raise self.cause.with_traceback(None)

    async def _deliver_alerts(self, alerts: Sequence[Alert]) -> None:
        raise self.cause.with_traceback(None)


class ClusterReceivers:
    """The cluster's receivers on one *node*; *saved* is their state in its last run, by id."""

    def __init__(
        self,
        cluster: ClusterRecords,
        settings: MonitoringSettings,
        node: str,
        saved: Mapping[str, ReceiverState],
    ) -> None:
        self._cluster = cluster
        self._settings = settings
        self._node = node
        self._saved = saved
        self._receivers: dict[str, AlertReceiver] = {}
        self._is_restored = False
        self._state_started = trio.Event()
        self._edited = trio.Event()

    @property
    def are_unknown(self) -> bool:
        """Whether the cluster may have receivers that this node cannot read."""
        return not self._cluster.is_complete

    async def follow(self, changed: Callable[[], None]) -> None:
        """Call *changed* whenever the records have changed, until cancelled."""
        await Loop("follow the cluster's alert receivers", partial(self._follow, changed)).run()

    async def _follow(self, changed: Callable[[], None]) -> None:
        def note_edit(name: str = "") -> None:
            self._edited.set()

        await self._cluster.wait_started()
        self._state_started.set()
        known: dict[str, ReceiverRecord] = {}
        async with trio.open_nursery() as nursery:
            await nursery.start(self._cluster.follow, [(RECEIVERS, note_edit)], note_edit)
            while True:
                self._edited = trio.Event()
                if (records := dict(self._cluster.view(RECEIVERS))) != known:
                    known = records
                    # Now, because the other nodes may be gone when there is an alert.
                    await self.fetch_keys()
                    changed()
                await self._edited.wait()

    async def fetch_keys(self) -> None:
        """Ask the other nodes for the keys that this one lacks to open the records."""
        async with trio.open_nursery() as nursery:
            for record in self._cluster.view(RECEIVERS).values():
                nursery.start_soon(self._cluster.started_secrets.fetch_key, record.sealed)

    async def probe(self, name: str) -> None:
        """Connect to a receiver that may just have been stored. Raises NovaCronError."""
        record, _ = await (await self._cluster.start()).read(RECEIVERS, name)
        if record is not None:
            await self._cluster.started_secrets.fetch_key(record.sealed)
            await self._receiver_for(name, record).probe()

    async def beside(self, configured: Sequence[AlertReceiver]) -> list[AlertReceiver]:
        """Return the current receivers, without what the *configured* ones or each other serve."""
        if not self._is_restored:
            if self._cluster.is_starting:
                with trio.move_on_after(LOCAL_READ_SECONDS):
                    await self._state_started.wait()
            self._restore()
        if self._receivers and self._cluster.is_starting:
            return list(self._receivers.values())
        served = await destinations_of(configured) if self._cluster.view(RECEIVERS) else set()
        records, current = self._cluster.view(RECEIVERS), {}
        if not self._cluster.is_complete:
            # A lost replica is empty until a quorum responds, and the queues must outlast that.
            current = {name: one for name, one in self._receivers.items() if name not in records}
        for name, record in sorted(records.items()):
            receiver = self._receiver_for(name, record)
            if receiver.leave_out(served):
                served |= receiver.destinations()
                current[name] = receiver
        self._receivers = current
        return list(current.values())

    def _restore(self) -> None:
        """Queue for the receivers of the last run until the records are there, so none is lost."""
        if self._is_restored:  # A test alert may have overtaken the first evaluation.
            return
        self._is_restored = True
        cause = not_loaded_error()
        for id, state in self._saved.items():
            kind, _, rest = id.partition("/")
            if rest and (kinds := [one for one in get_args(Kind) if one == kind]):
                receiver = UnusableReceiver(self._settings, self._node, kinds[0], "", cause)
                receiver.id, receiver.name = id, rest.partition("/")[0]
                receiver.restore(state)
                self._receivers[receiver.name] = receiver

    def _receiver_for(self, name: str, record: ReceiverRecord) -> AlertReceiver:
        """Return the receiver that *record* has, or a new one that takes over the queue."""
        id = f"{record.kind}/{name}/{hashlib.sha256(record.sealed.encode()).hexdigest()[:16]}"
        former = self._receivers.get(name)
        unchanged = former if former is not None and former.id == id else None
        if unchanged is not None and not isinstance(unchanged, UnusableReceiver):
            return unchanged
        try:
            receiver = self._build(self._open(name, record))
        except NovaCronError as exc:
            if unchanged is not None and str(unchanged.cause) == str(exc):
                return unchanged
            target = ", ".join(record.to) or record.server
            receiver = UnusableReceiver(self._settings, self._node, record.kind, target, exc)
        receiver.id, receiver.name = id, name
        if former is not None:
            state = former.persistent_state()
            # A changed receiver may be another place, which has not heard of the firing alerts.
            receiver.restore(state if former is unchanged else state._replace(notified_at=None))
        return receiver

    def _open(self, name: str, record: ReceiverRecord) -> ReceiverDefinition:
        """Decrypt and check a record, and have its secrets masked. Raises NovaCronError."""
        text = self._cluster.started_secrets.keys.open(record.sealed, sealing_context(name))
        with contextlib.suppress(ValueError):
            definition = ReceiverDefinition.model_validate_json(text)
            if not any(definition.faults()):
                for secret in definition.secrets():
                    register(secret)
                return definition
        raise DeliveryError(
            f"cannot use alert receiver {name}",
            why="it is invalid or was added by a newer release",
            remedy="upgrade this node, or add the receiver again",
        )

    def _build(self, given: ReceiverDefinition) -> AlertReceiver:
        settings, node = self._settings, self._node
        if given.kind == "mail":
            mail = MailSettings.model_construct(
                server=given.server,
                tls=given.tls,
                to=given.to,
                sender=given.sender,
                user=given.user,
            )
            return MailReceiver(settings, node, mail, lambda: given.password, given.server_ca)
        endpoint = partial(LiteralEndpoint, given.url, given.authorization, given.server_ca)
        if given.kind == "webhook":
            return Webhook(settings, node, endpoint("", settings))
        return Alertmanager(settings, node, endpoint(ALERTMANAGER_PATH, settings))


def not_loaded_error() -> DeliveryError:
    return DeliveryError(
        "cannot read the cluster's alert receivers",
        why="the cluster state has not started on this node, or has not got them yet",
        remedy="see `novacron components` and `novacron cluster status`",
    )


async def destinations_of(configured: Sequence[AlertReceiver]) -> set[Destination]:
    """Return where the receivers deliver. One whose secret is unreadable delivers nowhere."""
    found: set[Destination] = set()
    with trio.move_on_after(LOCAL_READ_SECONDS):
        for receiver in configured:
            with contextlib.suppress(NovaCronError, ValueError):
                found |= await trio.to_thread.run_sync(
                    receiver.destinations, abandon_on_cancel=True
                )
    return found

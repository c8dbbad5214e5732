"""Follows address changes: rebinds the local etcd and updates the members' peer URLs."""

from __future__ import annotations

import http.client
import json
import logging
from typing import TYPE_CHECKING, Final, Protocol

import trio

from novacron.cluster.state.etcd.member import MemberInfo
from novacron.cluster.state.messages import MemberConfig, VoterReport, VoterSet
from novacron.cluster.state.voter_list import VoterList
from novacron.cluster.state.voters.eligibility import Eligibility
from novacron.cluster.state.voters.process import EtcdProcess, Proxy
from novacron.cluster.state.voters.reconciler import MembershipReconciler
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.pacing.retry import seconds_to_tick
from novacron.parsing.address import is_address, join_address, split_address
from novacron.security import Security

if TYPE_CHECKING:
    from novacron.cluster.state.voters.relay import EtcdRelay

logger = logging.getLogger("novacron.state")

CHECK_INTERVAL_SECONDS: Final = 3.0
REQUEST_TIMEOUT_SECONDS: Final = 10.0
REPORT_VALID_SECONDS: Final = 10.0
_SCHEME: Final = "https://"


class VoterNode(Protocol):
    node_id: str
    network: Network
    voter: EtcdProcess
    voter_list: VoterList
    eligibility: Eligibility
    reconciler: MembershipReconciler

    @property
    def active_file(self) -> object | None:
        """The local state file, if the cluster state is in it."""

    def status_report(self) -> VoterReport:
        """Return this node's report on its etcd member."""


class PeerUrlUpdater:
    def __init__(self, service: VoterNode, security: Security) -> None:
        self._service = service
        self._security = security
        self._voter = service.voter
        self._relay: EtcdRelay | None = None
        self._relaying = trio.CancelScope()
        self._agreed: dict[int, str] = {}
        """The members' URLs when they last matched etcd's member list."""
        self._last_bound: dict[int, str] = {}
        self._had_leader = True

    async def run(self) -> None:
        """Check periodically whether a voter's address has changed."""
        async with trio.open_nursery() as nursery:
            while True:
                try:
                    await self.follow_address_changes(nursery)
                except (NovaCronError, OSError, trio.TooSlowError) as exc:
                    logger.debug("cannot check the voters' addresses: %r", exc)
                await trio.sleep(seconds_to_tick(trio.current_time(), CHECK_INTERVAL_SECONDS))

    async def follow_address_changes(self, nursery: trio.Nursery) -> None:
        service, voter = self._service, self._voter
        voter_set, member_config = service.voter_list.current, voter.member_config
        if member_config is None:
            voter.proxy = None
        if self._relay is not None and voter.proxy is None and not voter.uses_proxy:
            self._relay = None
            self._relaying.cancel()
        if (
            voter_set is None
            or member_config is None
            or service.active_file is not None
            or not voter.has_data
        ):
            return
        if await self._rebind(member_config) or not voter.running:
            return
        has_leader = service.status_report().state == "serves"
        # Two checks without a leader, to ignore an ordinary election or start-up.
        stranded, self._had_leader = not (has_leader or self._had_leader), has_leader
        if not (has_leader and service.reconciler.is_leader):
            # Another leader may change etcd's list meanwhile.
            self._agreed = {}
        if not (stranded or service.reconciler.is_leader or self._relay is not None):
            return
        bound = await self._bound_urls(voter_set)
        if has_leader and self._relay is None and bound == self._agreed:
            return
        rows = await trio.to_thread.run_sync(self._read_members, member_config.url)
        moved = {
            row.id: bound[row.id] for row in rows if bound.get(row.id, row.peer_url) != row.peer_url
        }
        if stranded and moved.keys() - {member_config.id} and voter.proxy is None:
            await self._start_etcd_relay(nursery)
        if self._relay is not None:
            # A late report must not send etcd back to the old address. New addresses need routes
            # too, since etcd uses one as soon as it learns it.
            last = self._last_bound = self._last_bound | bound
            self._relay.routes = {
                _url_to_host_port(url): _url_to_host_port(url) for url in last.values()
            } | {
                _url_to_host_port(row.peer_url): _url_to_host_port(last.get(row.id, row.peer_url))
                for row in rows
            }
        if has_leader and not moved:
            # etcd is restarted without the proxy, one voter at a time.
            self._agreed, voter.proxy = bound, None
        elif has_leader and service.reconciler.is_leader:
            await self._update_moved_peer_urls(rows, moved)

    async def _rebind(self, member_config: MemberConfig) -> bool:
        """Restart etcd on the node's new address, if it has changed; return whether it had."""
        url = self._service.eligibility.url
        if not url:
            return False
        host, (old_host, port) = (
            split_address(_url_to_host_port(url))[0],
            split_address(_url_to_host_port(member_config.url)),
        )
        if host == old_host:
            return False
        logger.warning("this node's address changed; moving etcd from %s to %s", old_host, host)
        await self._voter.save_config(
            member_config._replace(url=_SCHEME + join_address(host, port))
        )
        self._voter.restart()
        return True

    async def _bound_urls(self, voter_set: VoterSet) -> dict[int, str]:
        """Return the peer URL that each responding member reports, by member id."""
        service = self._service
        nodes = (*voter_set.nodes, *voter_set.copies)
        if not service.reconciler.is_leader:
            # The leader collects reports anyway.
            await service.voter_list.collect_reports(nodes)
        oldest = trio.current_time() - REPORT_VALID_SECONDS
        reports: list[VoterReport] = [
            report
            for node, (report, at) in service.voter_list.reports.items()
            if node in nodes and at > oldest
        ]
        return {
            report.member: report.bound_url
            for report in (*reports, service.status_report())
            if report.bound_url.startswith(_SCHEME)
            and is_address(_url_to_host_port(report.bound_url))
        }

    def _read_members(self, url: str) -> list[MemberInfo]:
        """List etcd's members through the peer port, which works without a quorum. Blocks."""
        from novacron.cluster.state.voters.relay import member_context

        connection = http.client.HTTPSConnection(
            *split_address(_url_to_host_port(url)),
            timeout=REQUEST_TIMEOUT_SECONDS,
            context=member_context(self._security),
        )
        try:
            connection.request("GET", "/members")
            rows = json.load(connection.getresponse())
            return [
                MemberInfo(row["id"], row.get("name", ""), row["peerURLs"][0], False)
                for row in rows
            ]
        except (http.client.HTTPException, ValueError, LookupError, TypeError) as exc:
            raise OSError(f"cannot list etcd members: {exc!r}") from exc
        finally:
            connection.close()

    async def _start_etcd_relay(self, nursery: trio.Nursery) -> None:
        from novacron.cluster.state.voters.relay import EtcdRelay

        self._relaying.cancel()
        self._last_bound = {}
        relay = EtcdRelay(self._security, self._service.node_id, self._voter)
        scope = self._relaying = trio.CancelScope()

        async def run_relay_until_cancelled(*, task_status: trio.TaskStatus[str]) -> None:
            with scope:
                await relay.run(task_status=task_status)

        url = await nursery.start(run_relay_until_cancelled)
        logger.warning("other voters changed address; relaying this node's etcd traffic to them")
        self._relay, self._voter.proxy = relay, Proxy(url, relay.authority)
        self._voter.restart()

    async def _update_moved_peer_urls(self, rows: list[MemberInfo], moved: dict[int, str]) -> None:
        taken = {row.peer_url for row in rows}
        free = {id: url for id, url in moved.items() if url not in taken}
        if not free:
            # Members swapped addresses and etcd forbids duplicates, so park one on a dummy port.
            id, url = next(iter(moved.items()))
            free = {id: _SCHEME + join_address(split_address(_url_to_host_port(url))[0], 1)}
        for id, url in free.items():
            await self._voter.member.update_peer_url(id, url)
            logger.info("updated the peer URL of etcd member %x to %s", id, url)


def _url_to_host_port(url: str) -> str:
    return url.removeprefix(_SCHEME)

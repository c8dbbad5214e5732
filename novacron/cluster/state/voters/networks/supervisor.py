"""Runs the relay of a member that has a second address, and tells it the members' addresses."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import trio

import novacron
from novacron.cluster.state.errors import StateError
from novacron.cluster.state.messages import MemberConfig
from novacron.cluster.state.voters.addresses import VoterNode
from novacron.cluster.state.voters.networks.relay import (
    LINGER_SECONDS,
    Report,
    Settings,
    loopback_of,
    read_lines,
)
from novacron.cluster.state.voters.networks.restart import SafeRestart
from novacron.cluster.state.voters.process import RelayUrls
from novacron.cluster.state.voters.proxy import CONNECTION_ERRORS, new_login, proxy_url
from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.address import split_address
from novacron.security import Security
from novacron.security.pki.names import canonical_name
from novacron.system.system_calls import memfd_create

logger = logging.getLogger("novacron.state")

UPDATE_INTERVAL_SECONDS: Final = 1.0
REPORT_TIMEOUT_SECONDS: Final = hang_timeout(5.0)
START_TIMEOUT_SECONDS: Final = hang_timeout(30.0)
"""For the first report. A busy host must not kill the relay again and again while it imports."""
PROBLEM_AFTER_SECONDS: Final = 30.0
"""Longer than the voters take to learn of an address and to restart one after the other."""
MAX_QUOTED_BYTES: Final = 1024
_MAIN: Final = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); "
    "from novacron.cluster.state.voters.networks.relay import main; main()"
)


class RelaySupervisor:
    def __init__(self, service: VoterNode, security: Security) -> None:
        self._service = service
        self._security = security
        self._voter = service.voter
        self._paths = service.network.paths
        self._restart = SafeRestart(service)
        self._login = new_login()
        self._loopback_port = 0
        self._urls = RelayUrls("", "")
        self._chosen: dict[str, str] = {}
        self._well_at = trio.current_time()
        self._settings_since: tuple[Settings, float] | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the relay while it is needed. An etcd that starts after *task_status* uses it."""
        # The node holds both ports, so that they outlast the relay and etcd.
        with socket.create_server(("127.0.0.1", 0), backlog=1024) as proxy, socket.socket() as held:
            held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            held.bind(("127.0.0.1", 0))
            self._loopback_port = held.getsockname()[1]
            self._urls = RelayUrls(
                proxy_url(self._login, proxy.getsockname()[1]),
                f"https://127.0.0.1:{self._loopback_port}",
            )
            self._update_voter()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._restart.run)
                task_status.started()
                while True:
                    failure = "" if self._update_voter() is None else await self._run_relay(proxy)
                    self._voter.both_networks_to, self._settings_since = (), None
                    if failure:
                        logger.warning("etcd's relay failed (%s); restarting it", failure)
                    self._note_problem(failure and f"its relay failed: {failure}")
                    await self._pause()

    async def _pause(self) -> None:
        with trio.move_on_after(UPDATE_INTERVAL_SECONDS):
            await self._paths.wait_changed()
        # Bounds the rate while the paths of a large cluster change one after the other.
        await trio.sleep(UPDATE_INTERVAL_SECONDS / 10)

    def _update_voter(self) -> MemberConfig | None:
        """Set how etcd starts next; return its settings if the relay has to run."""
        self._voter.relay = self._urls if self._paths.own_second else None
        # After the address is removed, the relay serves on until etcd restarts for another reason.
        if self._voter.relay is not None or self._voter.uses_relay:
            with contextlib.suppress(StateError):
                return self._voter.member_config
        return None

    async def _run_relay(self, proxy: socket.socket) -> str:
        """Run the relay until it is not needed, or return why it failed."""
        package = str(Path(novacron.__file__).parents[1])
        try:
            # A full pipe would block the relay, and a full disk would hide its last words.
            with os.fdopen(memfd_create("etcd-relay"), "rb") as errors:
                process = await trio.lowlevel.open_process(
                    [sys.executable, "-I", "-c", _MAIN, package, str(proxy.fileno())],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=errors,
                    pass_fds=(proxy.fileno(),),
                    # Ctrl-C must not reach it before etcd has stopped.
                    start_new_session=True,
                )
                failure = await self._supervise(process)
                errors.seek(max(0, errors.seek(0, os.SEEK_END) - MAX_QUOTED_BYTES))
                said = errors.read().decode(errors="replace")
        except OSError as exc:
            return str(exc)
        last_line = said.strip(" \n+-").rpartition("\n")[2].strip(" |")
        return failure and (last_line or failure)

    async def _supervise(self, process: trio.Process) -> str:
        assert process.stdin is not None
        assert process.stdout is not None
        failure = "it has exited"
        try:
            with contextlib.suppress(*CONNECTION_ERRORS, StopAsyncIteration, ValueError):
                await self._exchange_until_unneeded(process.stdin, process.stdout)
                failure = ""
        except trio.TooSlowError:
            failure = "it does not respond"
            process.kill()
        finally:
            with trio.CancelScope(shield=True):
                await process.stdin.aclose()
                with trio.move_on_after(LINGER_SECONDS + 1):
                    await process.wait()
                process.kill()
                await process.wait()
                await process.stdout.aclose()
        return failure

    async def _exchange_until_unneeded(
        self, to_relay: trio.abc.SendStream, from_relay: trio.abc.ReceiveStream
    ) -> None:
        timeout_seconds = START_TIMEOUT_SECONDS
        async with contextlib.aclosing(read_lines(from_relay)) as lines:
            while (config := self._update_voter()) is not None:
                settings = self._settings(config)
                with stalls.fail_after(timeout_seconds):
                    await to_relay.send_all(json.dumps(settings._asdict()).encode() + b"\n")
                    report = Report._read(json.loads(await anext(lines)))
                timeout_seconds = REPORT_TIMEOUT_SECONDS
                self._log_moves(report)
                self._voter.both_networks_to = self._find_reached(settings, report)
                self._note_problem(self._find_problem(settings, report))
                await self._pause()

    def _members(self) -> dict[str, tuple[str, str, bool]]:
        """Return each other member with two paths: its id, second address and whether that is up."""
        voter_set, found = self._service.voter_list.current, {}
        for node in (*voter_set.nodes, *voter_set.copies) if voter_set else ():
            paths = () if node == self._service.node_id else self._paths.to(node)
            if len(paths) == 2:
                first, second = (canonical_name(path.remote_host) for path in paths)
                found[first] = node, second, paths[1].is_up
        return found

    def _settings(self, config: MemberConfig) -> Settings:
        first, port = split_address(urlsplit(config.url).netloc)
        return Settings(
            self._login,
            first,
            self._paths.own_second,
            port,
            self._loopback_port,
            {host: second for host, (_, second, _) in self._members().items()},
            not self._missing_names(first),
        )

    def _missing_names(self, first: str) -> list[str]:
        names = self._security.certificates.material.names
        return sorted({"127.0.0.1", loopback_of(first)}.difference(names))

    def _log_moves(self, report: Report) -> None:
        for host, (node, _, _) in self._members().items():
            path = report.paths.get(host)
            if path is not None and path != self._chosen.get(host):
                name = self._service.network.members.name_of(node)
                logger.info("etcd reaches %s over the %s network", name, path)
        self._chosen = report.paths

    def _find_reached(self, settings: Settings, report: Report) -> tuple[str, ...]:
        """Return the second addresses of the members that etcd reaches over both networks."""
        now, voter = trio.current_time(), self._voter
        if self._settings_since is None or self._settings_since[0] != settings:
            self._settings_since = settings, now
        # Right after a change, the relay's last ping was still one between the old addresses.
        if now - self._settings_since[1] < UPDATE_INTERVAL_SECONDS:
            return ()
        if report.failure or not voter.uses_relay or voter.lacks_a_network:
            return ()
        return tuple(
            settings.members[host]
            for host, (node, _, _) in self._members().items()
            if host in settings.members and host in report.paths and host not in report.silent
            if self._paths.to(node)[0].is_up
        )

    def _find_problem(self, settings: Settings, report: Report) -> str:
        """Return what keeps etcd from the second network, apart from a link that is down."""
        if not settings.second:
            return ""
        if missing := " and ".join(self._missing_names(settings.first)):
            return f"this node's certificate lacks the address {missing}; issue one that has it"
        if report.failure:
            return f"{report.failure}; free that port"
        if self._restart.obstacle:
            return f"it has to restart first, but {self._restart.obstacle}"
        names = [
            self._service.network.members.name_of(node)
            for host, (node, _, is_up) in self._members().items()
            if is_up and host in report.silent
        ]
        if names:
            return (
                f"no response from {', '.join(names)}; "
                "open etcd's port (dwcp.ass.port) on that network too, and check its MTU"
            )
        return ""

    def _note_problem(self, problem: str) -> None:
        if not problem:
            self._well_at = trio.current_time()
        is_lasting = problem and trio.current_time() - self._well_at >= PROBLEM_AFTER_SECONDS
        text = f"etcd cannot use both networks: {problem}" if is_lasting else ""
        if text and text != self._voter.network_problem:
            logger.warning("%s", text)
        self._voter.network_problem = text

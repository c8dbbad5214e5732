"""``novacron apply`` before a real node in the test's process, whose VMs stay stopped."""

from __future__ import annotations

import argparse
import contextlib
import functools
import io
from collections.abc import AsyncIterator, Callable, Iterator
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import httpx
import trio
import yaml

from novacron.cli.declarative.cluster import Cluster
from novacron.cli.declarative.command import apply_file
from novacron.cli.parser import build_parser
from novacron.cli.sites.pairing import show_site
from novacron.cli.vm.show import show_vm_details
from novacron.errors import NovaCronError
from novacron.orchestration.networks import host_conflicts, host_fit, nic_publisher, survey
from novacron.orchestration.networks.records import GuestNetwork
from tests.api.nodes import Node, running
from tests.vm.backups.repositories import PASSWORD, quick_repository
from tests.waiting import DEADLINE, wait_until

LAN = [(ip_address("192.0.2.1"), ip_network("192.0.2.0/24"))]
"""Where outside addresses are. Nothing is sent there: these nodes leave the host's network alone."""
_parser = functools.cache(build_parser)


class Outcome(NamedTuple):
    shown: str
    error: NovaCronError | None

    @property
    def stopped_midway(self) -> bool:
        return "stopped at" in self.shown


class RealCluster:
    """Blocks, so a test uses it through :func:`in_thread`."""

    def __init__(self, node: Node, folder: Path) -> None:
        self.node = node
        self._file, self._token = folder / "site.yaml", folder / "token"
        self._token.touch(0o600)
        self._token.write_text(node.real.admin_token)
        self._http = httpx.Client(
            base_url=f"{node.real.url}/api/v1",
            headers={"authorization": f"Bearer {node.real.admin_token}"},
            timeout=DEADLINE,
            trust_env=False,
            verify=False,
        )

    def close(self) -> None:
        self._http.close()

    def ask(self, path: str, method: str = "GET", **body: Any) -> Any:
        """Return the response, or the result of its task."""
        response = self._http.request(method, path, json=body or None)
        assert response.is_success, response.text
        if (task := response.json().get("task")) is None:
            return response.json()
        while task["state"] in ("waiting", "running"):
            task = self.ask(f"tasks/{task['id']}?version={task['version']}&wait=20")
        assert task["state"] == "done", task
        return task["result"]

    def elsewhere(self, vm: str) -> dict[str, str] | None:
        """Return where the node says that a VM is which it does not have."""
        response = self._http.get(f"vms/{vm}")
        assert response.status_code == 404, response.text
        return response.json().get("elsewhere")

    @contextlib.contextmanager
    def using(self, token: str) -> Iterator[None]:
        """Run commands with *token*; :meth:`ask` stays the administrator's."""
        self._token.write_text(token)
        try:
            yield
        finally:
            self._token.write_text(self.node.real.admin_token)

    def _parse(self, *arguments: str) -> argparse.Namespace:
        connection = ["--address", self.node.real.url, "--token-file", str(self._token)]
        return _parser().parse_args([*arguments, *connection])

    def as_yaml(self, vm: str, *options: str) -> str:
        with contextlib.redirect_stdout(io.StringIO()) as shown:
            show_vm_details(self._parse("vm", "show", vm, "--yaml", *options))
        return shown.getvalue()

    def site_as_yaml(self, site: str, *options: str) -> str:
        with contextlib.redirect_stdout(io.StringIO()) as shown:
            show_site(self._parse("site", "show", site, "--yaml", *options))
        return shown.getvalue()

    def attempt(self, site: str | dict[str, Any], *options: str) -> Outcome:
        self._file.write_text(site if isinstance(site, str) else yaml.dump(site, sort_keys=False))
        args = self._parse("apply", str(self._file), *options)
        shown, error = io.StringIO(), None
        with contextlib.redirect_stdout(shown), contextlib.redirect_stderr(shown):
            try:
                apply_file(args)
            except NovaCronError as exc:
                error = exc
        if "--dry-run" not in options:
            self.wait_until_released()
        return Outcome(shown.getvalue(), error)

    def apply(self, site: str | dict[str, Any], *options: str) -> str:
        shown, error = self.attempt(site, *options)
        assert error is None, f"{shown}{error}"
        return shown

    def names(self, path: str) -> list[str]:
        return [one["name"] for one in self.ask(path)[path.rpartition("-")[2]]]

    def empty(self) -> None:
        for name in self.names("backup-schedules"):
            self.ask(f"backup-schedules/{name}", "DELETE")
        for vm in self.ask("vms")["vms"]:
            if vm["protect"]:
                self.ask(f"vms/{vm['id']}", "PATCH", protect=False)
            self.ask(f"vms/{vm['id']}", "DELETE")
        self.wait_until_released()
        for name in self.names("networks"):
            self.ask(f"networks/{name}", "DELETE")

    def wait_until_released(self) -> None:
        """A node may release the reservations of a removed NIC in the background."""

        def has_no_spare_reservation() -> bool:
            reserved = sum(one["nic_count"] for one in self.ask("networks")["networks"])
            return reserved == sum(len(vm["networks"]) for vm in self.ask("vms")["vms"])

        wait_until(has_no_spare_reservation, every=0.05, up_to=1)


@contextlib.asynccontextmanager
async def real_cluster(
    folder: Path, settings: dict[str, Any] | None = None
) -> AsyncIterator[RealCluster]:
    """Yield a node of its own, with the backup target vault."""

    async def examine_host(self: object, caller: str, network: GuestNetwork) -> survey._Findings:
        if network.bridge not in (None, "br0"):
            return survey._Findings(problem=f"bridge {network.bridge} does not exist")
        return survey._Findings(mtu=1500)

    with (
        patch.object(host_fit, "host_addresses", lambda: LAN),
        patch.object(host_conflicts, "host_addresses", lambda: LAN),
        patch.object(nic_publisher, "SETTLE_SECONDS", 60),
        patch("zoneinfo.available_timezones", lambda: {"UTC"}),  # It opens 600 files.
        patch.object(survey.Surveyor, "_examine_host", examine_host),
    ):
        async with running(folder / "node", settings) as node:
            with contextlib.closing(RealCluster(node, folder)) as cluster:
                target = {"location": str(quick_repository(folder / "vault")), "password": PASSWORD}
                await in_thread(
                    lambda: cluster.ask("backup-targets", "POST", name="vault", **target)
                )
                yield cluster


async def in_thread(work: Callable[..., object], *arguments: Any) -> None:
    await trio.to_thread.run_sync(work, *arguments)


class Interruption(NovaCronError):
    code = "test.interrupted"


@contextlib.contextmanager
def interrupted_after(changes: int) -> Iterator[None]:
    """Let so many changes reach the node, and fail the next."""
    send, sent = Cluster.send, []

    def send_some(cluster: Cluster, call: Any, **options: Any) -> Any:
        if not call.path.endswith("/plan"):
            sent.append(call)
            if len(sent) > changes:
                raise Interruption("the test has cut the connection")
        return send(cluster, call, **options)

    with patch.object(Cluster, "send", send_some):
        yield

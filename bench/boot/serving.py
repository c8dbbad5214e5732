"""Times a node from its exec to the first response that lists its stored VMs."""

from __future__ import annotations

import contextlib
import http.client
import json
import ssl
import time
from collections.abc import Mapping
from pathlib import Path

from bench.backends.rest_load import admin_token
from bench.boot.processes import time_python
from bench.harness import BenchError
from bench.nodes.node import BootedNode
from novacron.parsing.address import split_address

_TIMEOUT_SECONDS = 120.0
_DEADLINE_SECONDS = 120.0
_RETRY_SECONDS = 0.005
_STORED_VM = "stored"


class VmLister:
    """A REST client that is prepared before the boot, so its own start-up is not measured.

    *states* has the state in which each VM must be listed, by name.
    """

    def __init__(self, data_dir: Path, states: Mapping[str, str], *, tls: bool = False) -> None:
        self._states = dict(states)
        self._headers = {"Authorization": f"Bearer {admin_token(data_dir)}"}
        authority = data_dir / "pki" / "ca.pem"
        self._context = ssl.create_default_context(cafile=authority) if tls else None

    def time_first_list(self, node: BootedNode) -> float:
        """Return the seconds from the fork of *node* to the last byte of its first correct list.

        Call it right after READY. Raises BenchError on timeout.
        """
        return self.wait_listed(node.address("rest")) - node.began

    def wait_listed(self, address: str) -> float:
        """Return the monotonic time of the first response with the expected VMs and states."""
        deadline = time.monotonic() + _DEADLINE_SECONDS
        while True:
            status, content = self._request_list(address)
            answered = time.monotonic()
            if status == 200:
                listed = {vm["name"]: vm["state"] for vm in json.loads(content)["vms"]}
                if listed == self._states:
                    return answered
            if answered > deadline:
                raise BenchError(f"the node does not list its VMs: {status} {content[:1000]!r}")
            time.sleep(_RETRY_SECONDS)

    def _request_list(self, address: str) -> tuple[int, bytes]:
        host, port = split_address(address)
        connection = (
            http.client.HTTPConnection(host, port, _TIMEOUT_SECONDS)
            if self._context is None
            else http.client.HTTPSConnection(
                host, port, timeout=_TIMEOUT_SECONDS, context=self._context
            )
        )
        try:
            with contextlib.closing(connection):
                connection.request("GET", "/api/v1/vms", headers=self._headers)
                response = connection.getresponse()
                return response.status, response.read()
        except (OSError, http.client.HTTPException) as exc:
            raise BenchError(f"cannot list the VMs at {address}: {exc}") from exc


def store_vm(data_dir: Path) -> VmLister:
    """Make *data_dir* the directory of a node with one stopped VM, and return a client for it."""
    data_dir.parent.mkdir(exist_ok=True)
    with BootedNode(data_dir, "--set", "vm.reserved_disk_bytes=0") as node:
        command = ("vm", "create", _STORED_VM, "--disk", "1M", "--memory", "64M", "--no-start")
        time_python("-m", "novacron", *command, "--context", "local", "--data-dir", str(data_dir))
        node.stop()
    return VmLister(data_dir, {_STORED_VM: "stopped"})

"""Whole nodes that join one another, and a search for secrets in all the bytes of their files."""

from __future__ import annotations

import base64
import json
import os
import uuid
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from bench.processes import free_port
from novacron.cluster.state.component import StateComponent
from novacron.network import Network
from novacron.orchestration.checks.doctor.secrets import check_secrets
from novacron.security import Security
from tests.api import vm_layer
from tests.api.nodes import Node
from tests.cluster.cluster import join_directory
from tests.real_node import running_node
from tests.security.stand_ins import prepared
from tests.waiting import until


def new_master_key(path):
    path.touch(0o600)
    path.write_bytes(base64.b64encode(os.urandom(32)))
    return path


class Member:
    def __init__(self, nursery, root, name):
        self._nursery, self.name, self.id = nursery, name, str(uuid.uuid4())
        self.directory = prepared(root / name)
        self.directory.root.chmod(0o700)
        self.master_key = new_master_key(root / f"{name}.key")
        self.settings = {
            "system.name": name,
            "system.node_id": self.id,
            "security.master_key": f"file:{self.master_key}",
            "network.port": free_port(),
            "dwcp.ass.port": free_port(),
            "vm.accelerator": "tcg",
            "vm.reserved_disk_bytes": 0,
            "boot.stop.drain": 0.2,
        }
        self.real = None

    async def join(self, first):
        security = first.real[Security]

        def get_certificate():
            _, token = security.join_tokens.create_blocking("a test", 600.0, self.id)
            join_directory(self.directory, security.issuer(), token.split("_")[1], self.id)

        await trio.to_thread.run_sync(get_certificate)
        self.settings["network.seeds"] = [first.real.addresses["peer"]]
        await self.start()
        await (await self.state.collections()).synchronized.wait()

    async def start(self):
        await self._nursery.start(self._run)

    async def _run(self, task_status):
        self._stop, self._stopped = trio.Event(), trio.Event()
        async with running_node(self.directory.root, self.settings) as self.real:
            self.state, self.network = self.real[StateComponent], self.real[Network]
            task_status.started()
            await self._stop.wait()
        self.real = None
        self._stopped.set()

    async def stop(self):
        if self.real is not None:
            self._stop.set()
            await self._stopped.wait()

    async def call(self, method, path, **body):
        async with Node(self.real).client() as client:
            response = await client.request(method, path, json=body or None)
        assert response.is_success, response.text
        return response.json()

    async def doctor(self):
        return await check_secrets(self.real["orchestration"].context)

    async def scrub(self):
        """Return the task of `cluster scrub` once it has ended."""
        id = (await self.call("POST", "cluster/scrub"))["task"]["id"]
        return await self.real["orchestration"].host.tasks.wait_ended(id)

    async def wait_serving(self, voters, learners=0):
        service = await self.state.service()

        def serves():
            listed = service.voter_list.current
            counts = listed and (len(listed.nodes), len(listed.copies))
            return counts == (voters, learners) and service.status_report().state == "serves"

        await until(serves, 600, every=0.1)

    def files_with(self, *secrets):
        """The files in the data directory with any of *secrets*, in any common encoding."""
        needles = {form for secret in secrets for form in _encodings(secret)}
        found = set()
        for path in self.directory.root.rglob("*"):
            if any(needle in content for content in _content(path) for needle in needles):
                found.add(str(path.relative_to(self.directory.root)))
        return found


def _content(path: Path):
    """Without the zeros, of which etcd's logs mostly consist."""
    try:
        if path.is_file():
            with path.open("rb") as file:
                zeros, tail = bytes(64 * 1024), b""
                while block := file.read(len(zeros)):
                    if block != zeros:
                        yield tail + block
                    tail = block[-512:]
    except FileNotFoundError:
        return


def _encodings(secret):
    raw = secret.encode()
    yield from (raw, raw.hex().encode(), raw.hex().upper().encode())
    for ensure_ascii in (True, False):
        once = json.dumps(secret, ensure_ascii=ensure_ascii)[1:-1]
        for text in (secret, once, json.dumps(once)[1:-1]):
            yield text.encode()
            for shift in range(3):  # Its place within a larger text decides its base64.
                for encode in (base64.b64encode, base64.urlsafe_b64encode):
                    yield encode(bytes(shift) + text.encode())[4:-4]


@asynccontextmanager
async def members(root, names, settings=()):
    """The first one runs."""
    with vm_layer.host_untouched():
        async with trio.open_nursery() as nursery:
            found = [Member(nursery, root, name) for name in names]
            for member in found:
                member.settings.update(settings)
            await found[0].start()
            try:
                yield found
            finally:
                for member in found:
                    if member.real is not None:
                        member._stop.set()

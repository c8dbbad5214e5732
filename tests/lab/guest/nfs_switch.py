"""An NFS server and any number of hosts without nodes on one switch, each with its own cable."""

from __future__ import annotations

import contextlib
import itertools
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from bench.lab.netns import Lab, Namespace
from tests.lab.guest import nfs

LEASE_SECONDS = 10
"""The shortest that Linux allows."""


@dataclass(frozen=True)
class Host:
    name: str
    address: str
    namespace: Namespace
    pool: Path
    switch: Namespace

    @contextlib.contextmanager
    def cut_off(self, *, replies_only: bool = False) -> Iterator[None]:
        """Pull the cable. With *replies_only*, what the host sends next still arrives."""
        cut, mend = f"link set to-{self.name} down", f"link set to-{self.name} up"
        if replies_only:
            cut, mend = (f"route {verb} blackhole {self.address}" for verb in ("add", "del"))
        self.switch.configure(cut)
        try:
            yield
        finally:
            self.switch.configure(mend)


class Switch:
    def __init__(self, lab: Lab, root: Path) -> None:
        self._lab, self._root = lab, root
        self._numbers = itertools.count(10)
        self._namespace = lab.namespace("server")
        # A bridge without an address of its own takes that of a port, and changes it with them.
        self._namespace.configure("link add eth0 address 02:00:00:00:00:05 up type bridge")
        self.server = nfs.Server(
            lab, self._namespace, root, ["192.0.2.0/24"], LEASE_SECONDS, nfs3=True
        )
        self.server.directory.chmod(0o777)  # The server takes root for nobody.

    def add_host(self, *options: str, nfs3: bool = False, host_name: str = "") -> Host:
        """Connect a new host, which mounts the pool with the guide's options and *options*."""
        number = next(self._numbers)
        name, address = f"host{number}", f"192.0.2.{number}"
        namespace = self._lab.namespace(name)
        cable = f"type veth peer name eth0 netns {namespace.name}"
        self._namespace.configure(f"link add to-{name} up master eth0 {cable}")
        namespace.configure("link set eth0 up", f"address add {address}/24 dev eth0")
        mount = nfs.client(
            namespace,
            host_name or name,
            self._root / name,
            *options,
            nfs3_of=self.server if nfs3 else None,
        )
        return Host(name, address, namespace, self._lab.enter(mount), self._namespace)


@contextlib.contextmanager
def open_switch() -> Iterator[Switch]:
    nfs.load_modules()
    with tempfile.TemporaryDirectory() as directory, Lab() as lab:
        Path(directory).chmod(0o755)
        yield Switch(lab, Path(directory))

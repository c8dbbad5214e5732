"""Two clusters whose routers are joined by the lab's relay, and the guests' consoles at both."""

from __future__ import annotations

import json
import ssl
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, TypeVar

from bench.lab.netns import Lab, run
from bench.lab.relay import Settings, connect_namespaces
from tests.ceph import Ceph, ceph_cluster
from tests.model.cluster.site import RebootingHost
from tests.model.cluster.witness import Witness, build_image
from tests.model.mounts import mount_tmpfs
from tests.model.sites.history import DISK_BYTES, History, Oracle
from tests.trials.site import PATIENCE, Site
from tests.waiting import DEADLINE

HOSTS = {"main": 3, "dr": 2}
LINK = Settings(delay_ms=40, rate_bps=50e6)
SKEW_SECONDS = 150
SHARED_POOL, OWN_POOL = "team", "fast"
LONG_WAIT_SECONDS = 10.0
_T = TypeVar("_T")


class SiteHost(RebootingHost):
    skew = 0
    site: Cluster
    log: Path
    """What all its nodes have logged, up to the one that runs."""

    _connection: HTTPSConnection | None = None

    def ask(self, path: str) -> Any:
        """Over one connection, because a handshake costs more than most responses."""
        if self._connection is None:
            context = ssl.create_default_context(cafile=self.data / "pki" / "ca.pem")
            self._connection = HTTPSConnection(self.rest, timeout=DEADLINE, context=context)
        connection, token = self._connection, (self.data / "secrets" / "admin.token").read_text()
        was_open, headers = (
            connection.sock is not None,
            {"Authorization": f"Bearer {token.strip()}"},
        )
        try:
            with self.namespace.entered():
                connection.request("GET", f"/api/v1/{path}", headers=headers)
            response = connection.getresponse()
        except (ConnectionError, ssl.SSLError):
            connection.close()
            if not was_open:
                raise
            return self.ask(path)  # The node closes idle connections.
        body = response.read()
        if response.status != HTTPStatus.OK:
            raise OSError(f"{self.name} has refused {path}: {body.decode()}")
        return json.loads(body)

    def kill(self) -> None:
        if self._connection is not None:
            self._connection.close()
        process = self.process
        super().kill()
        if process is not None:
            with self.log.open("a") as file:
                file.write(process.text())

    def pool(self, name: str) -> Path:
        return self.data.parent / (name if name == SHARED_POOL else f"{self.name}-{name}")

    def guests(self) -> int:
        """How many QEMUs it runs."""
        names = []
        for pid in run(["ip", "netns", "pids", self.namespace.name]).split():
            with suppress(ProcessLookupError, FileNotFoundError):
                names.append(Path(f"/proc/{pid}/comm").read_text())
        return sum(name.startswith("qemu-system") for name in names)


class Cluster(Site):
    host_type = SiteHost
    hosts: list[SiteHost]
    other: Cluster
    ceph: Ceph | None = None

    def __init__(
        self, stack: ExitStack, lab: Lab, name: str, count: int, first: int, logs: Path
    ) -> None:
        settings = {"orchestration.fill_to": "0", "api.rate_limit": "1000000"}
        super().__init__(stack, count, lab, first, **settings)
        self.name, self.root = name, self._pool.parent
        for host in self.hosts:
            host.site, host.log = self, logs / f"{host.name}.log"
            pools = {pool: str(host.pool(pool)) for pool in (SHARED_POOL, OWN_POOL)}
            host.settings["vm.pools"] = json.dumps(pools)
        for directory in (self._pool, *(host.pool(OWN_POOL) for host in self.hosts)):
            mount_tmpfs(directory)
            stack.callback(run, ["umount", "--lazy", str(directory)])

    def _prepare_guests(self, stack: ExitStack, root: Path) -> None:
        self.image = build_image(root, Path(__file__).with_name("guest.c"), DISK_BYTES)

    def start_ceph(self, stack: ExitStack) -> None:
        """In place of the shared directory. It runs on the router, where no fault reaches it."""
        for host in self.hosts:
            host.settings["vm.pools"] = json.dumps({OWN_POOL: str(host.pool(OWN_POOL))})
            host.settings["vm.shared_pools"] = "[]"
        [route] = json.loads(
            self.hosts[0].namespace.run(["ip", "-json", "route", "list", "default"])
        )
        with self.router.entered():
            self.ceph = stack.enter_context(ceph_cluster(route["gateway"]))

    def set_night(self, at: float) -> None:
        """When its backup schedules were last due. Nodes obey only if they boot after the first call."""
        new = self.root / "night.new"
        new.write_text(str(at))
        new.replace(self.root / "night")

    def now(self) -> float:
        return time.time() + self.hosts[0].skew


class Listener(Witness):
    """Hands the consoles' lines to the oracle, and keeps them in *record*."""

    def __init__(self, data: Mapping[str, Path], oracle: Oracle, record: Path) -> None:
        super().__init__(data)
        self._oracle, self._record = oracle, record.open("w", buffering=1)
        self._failure: Exception | None = None
        self._ranks: dict[int, int] = {}

    def close(self) -> None:
        super().close()
        self._record.close()

    def check(self) -> None:
        """Read what is new, and raise the first violation."""
        self._read()
        if self._failure:
            raise self._failure

    def _rank(self, id: str, identity: int) -> int:
        return self._ranks.get(identity, len(self._ranks))

    def _note(
        self, id: str, identity: int, number: int, mark: bytes, stamp: bytes, host: str
    ) -> None:
        self._ranks.setdefault(identity, len(self._ranks))
        line = id, host, mark.decode(), identity, number, int(stamp, 16)
        print(time.strftime("%T"), *line, file=self._record)
        try:
            self._oracle.hear(*line)
        except Exception as exc:  # The thread that listens cannot fail the run.
            self._failure = self._failure or exc


class World:
    def __init__(
        self, stack: ExitStack, seed: int, logs: Path, *, is_full: bool, is_tiny: bool
    ) -> None:
        self.is_full, self.is_tiny = is_full, is_tiny
        hosts = dict.fromkeys(HOSTS, 1) if is_tiny else HOSTS
        self.tally: Counter[str] = Counter()
        lab = stack.enter_context(Lab())
        self.main = Cluster(stack, lab, "main", hosts["main"], 0, logs)
        self.dr = Cluster(stack, lab, "dr", hosts["dr"], hosts["main"], logs)
        self.main.other, self.dr.other = self.dr, self.main
        self.sites = self.main, self.dr
        if is_full:
            self.main.start_ceph(stack)
            for site in self.sites:
                site.set_night(0)
        self.hosts = {host.name: host for site in self.sites for host in site.hosts}
        for host in self.sites[seed % 2].hosts:
            host.skew = SKEW_SECONDS
        path = connect_namespaces(lab, self.main.router, self.dr.router, LINK, seed=seed + 1)
        self.relay = path.relay
        for site in self.sites:
            routes = (f"route add {host.address} dev {path.device}" for host in site.other.hosts)
            site.router.configure(*routes)
        sites = {name: host.site.name for name, host in self.hosts.items()}
        self.oracle = Oracle(self.main.image.read_bytes(), sites)
        data = {name: host.data for name, host in self.hosts.items()}
        self.listener = Listener(data, self.oracle, logs / "consoles.log")
        stack.callback(self.listener.close)
        stack.enter_context(self.listener.listening())

    @property
    def vms(self) -> list[History]:
        return list(self.oracle.vms.values())

    def host_of(self, vm: History) -> SiteHost:
        """Where its guest has written last."""
        return self.hosts[vm.running.host]

    def vms_at(self, site: Cluster) -> list[History]:
        return [vm for vm in self.vms if self.host_of(vm).site is site]

    def has_tested(self, vm: History, before: int) -> bool:
        """Whether a test after the first *before* has read all that it is judged by."""
        return any(boot.has_read_tpm or not self.is_full for boot in vm.tests[before:])

    @contextmanager
    def link_cut(self) -> Iterator[None]:
        before = self.relay.settings["ab"].loss
        self.relay.change(loss=1.0)
        yield
        self.relay.change(loss=before)

    def until(self, condition: Callable[[], _T | None], what: str, every: float = 0.5) -> _T:
        began = time.monotonic()
        while True:
            self.listener.check()
            seconds = time.monotonic() - began
            if found := condition():
                break
            assert seconds < PATIENCE, f"waited in vain for {what}"
            time.sleep(every)
        if seconds > LONG_WAIT_SECONDS:
            print(f"    waited {seconds:.0f} s for {what}", flush=True)
        return found

    def watch(self, seconds: float) -> None:
        time.sleep(seconds)
        self.listener.check()

    def describe(self) -> dict[str, Any]:
        """What each node says, which the logs do not have."""
        found: dict[str, Any] = {}
        for name, host in self.hosts.items():
            for path in ("cluster/vms", "site-status", "tasks?state=all", "trash"):
                with suppress(OSError, HTTPException):  # It may be off.
                    found[f"{name} {path}"] = host.ask(path)
        return found

"""Hosts around a router, with a pool that all of them mount, and what can befall them."""

from __future__ import annotations

import json
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, aclosing, contextmanager, suppress
from pathlib import Path
from typing import Any

from bench.lab.netns import Lab, Namespace, run
from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.engine import EtcdEngine
from novacron.cluster.state.etcd.member import Member
from novacron.data_directory import DataDirectory
from novacron.pacing import cluster_size, timeouts
from novacron.vm.qemu.command_line import CONSOLE_LOG
from novacron.vm.storage.qcow2 import is_in_use
from novacron.vm.storage.volumes import directory_of
from tests.integration.commands import Done, run_here
from tests.integration.joining_nodes import Machine
from tests.integration.node_process import ANY_HOST, NodeProcess
from tests.trials.counters import Counters, build_image
from tests.vm.launching import end_processes
from tests.waiting import DEADLINE

PATIENCE = 2 * DEADLINE
NAMES = tuple(f"node-{letter}" for letter in "abcdefg")
SHOWN = ("time", "message", "vm", "peer")


class Host(Machine):
    """A node with a network, a disk and a time of day of its own."""

    def __init__(self, lab: Lab, router: Namespace, root: Path, number: int, **settings: str):
        self.name = NAMES[number]
        self.number = number
        self.namespace = lab.namespace("host")
        cable = lab.veth(router, self.namespace)
        self.namespace.configure(f"route add default via {cable.address_a}")
        self.address, self.gateway = cable.address_b, cable.address_a
        self.former_log: list[Any] = []
        """Of the last run that stopped cleanly, which alone can tell why that stop went wrong."""
        self.release: Path | None = None
        """The checkout that it runs, where that is not this one."""
        listens = dict.fromkeys(("api.listen_address", "network.listen_address"), self.address)
        super().__init__(root, self.name, **{"system.name": self.name}, **listens, **settings)

    def boot(self) -> None:
        """Start the node, and do not wait for it."""
        how: dict[str, Any] = {"module": ("tests.trials.skewed_node", str(self.number * 40))}
        if self.release is not None:
            how = {"repository": self.release}
        with self.namespace.entered():
            self.process = NodeProcess(self.data, *ANY_HOST, *self._options(), ports=(), **how)

    def run(self, *arguments: str, fails: int = 0) -> str:
        if self.release is not None:
            # An earlier release warns about the variables, which it does not know.
            there = [
                "env",
                "-u",
                timeouts.VARIABLE,
                "-u",
                cluster_size.VARIABLE,
                "-C",
                str(self.release),
            ]
            return self.namespace.run([*there, *self.command(*arguments)])
        with self.namespace.entered():
            return super().run(*arguments, fails=fails)

    def ask(self, path: str) -> Any:
        with self.namespace.entered():
            return super().ask(path)

    def vms(self) -> dict[str, Any]:
        return {vm["name"]: vm for vm in self.ask("vms")["vms"]}

    def attempt(self, *arguments: str) -> Done:
        with self.namespace.entered():
            return run_here(*self._words(*arguments))

    def succeeds(self, *arguments: str) -> bool:
        done = self.attempt(*arguments)
        print(done.err, end="", flush=True)
        return done.status == 0

    async def next_heartbeat(self, voter: Host | None = None) -> None:
        """Return when the etcd of *voter*, or its own, has one."""
        state = DataDirectory((voter or self).data).state
        member = Member(Address(f"unix:{state}/etcd/client:1"))
        store, key = StateClient("test", lambda: [EtcdEngine(member)]), HEARTBEAT_PREFIX + self.id
        async with aclosing(member), store.watch(key, (await store.list(key)).revision) as watch:
            await watch.next()

    def signal(self, number: signal.Signals, *programs: str) -> None:
        """To those of its processes whose names begin so."""
        for pid in run(["ip", "netns", "pids", self.namespace.name]).split():
            with suppress(ProcessLookupError, FileNotFoundError):
                if Path(f"/proc/{pid}/comm").read_text().startswith(programs):
                    os.kill(int(pid), number)

    def power_off(self) -> None:
        self.signal(signal.SIGKILL, "")
        self.kill()
        end_processes(DataDirectory(self.data))

    def stop(self) -> None:
        self.process.process.terminate()
        assert self.process.process.wait(PATIENCE) == 0
        self.former_log = self.process.log()
        self.kill()

    @property
    def _backup(self) -> Path:
        return self.data.parent / "backups" / self.name

    def back_up(self) -> None:
        """Copy the data directory of a node that is not running."""
        shutil.rmtree(self._backup, ignore_errors=True)
        self._backup.parent.mkdir(exist_ok=True)
        run(["cp", "-a", "--sparse=always", str(self.data), str(self._backup)])
        # Restored consoles would repeat the guests' numbers.
        for console in self._backup.glob(f"vm/run/*/{CONSOLE_LOG}"):
            console.unlink()

    def wipe(self) -> None:
        run(["find", str(self.data), "-mindepth", "1", "-delete"])

    def restore(self) -> None:
        self.wipe()
        run(["cp", "-a", f"{self._backup}/.", str(self.data)])

    @contextmanager
    def disk_full(self) -> Iterator[None]:
        disk = os.statvfs(self.data)
        used = (disk.f_blocks - disk.f_bfree) * disk.f_frsize
        run(["mount", "-o", f"remount,size={used + 2**22}", str(self.data)])
        with suppress(OSError):
            (self.data / "filler").write_bytes(bytes(2**23))
        yield
        run(["mount", "-o", "remount,size=4g", str(self.data)])


class Site:
    host_type = Host

    def __init__(
        self, stack: ExitStack, count: int, lab: Lab | None = None, first: int = 0, **settings: str
    ) -> None:
        """Sites that are to be connected share a *lab*, and number their hosts on from *first*."""
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-site-")))
        # QEMU runs as another user.
        root.chmod(0o755)
        self._pool = root / "team"
        self._pool.mkdir()
        self._prepare_guests(stack, root)
        lab = lab or stack.enter_context(Lab())
        self.router = lab.namespace("router")
        self.router.sysctl({"net.ipv4.ip_forward": 1})
        settings |= {
            "vm.pools": json.dumps({"team": str(self._pool)}),
            "vm.shared_pools": '["team"]',
            "vm.reserved_disk_bytes": "0",
            # On a starved machine a node takes its slow API for broken, and restarts it under the test.
            "boot.health.failures": "100",
            "api.request_timeout": "120",
        }
        self.hosts = [
            self.host_type(lab, self.router, root, number, **settings)
            for number in range(first, first + count)
        ]
        for host in self.hosts:
            host.data.mkdir()
            run(["mount", "-t", "tmpfs", "-o", "size=4g,mode=700", "tmpfs", str(host.data)])
            stack.callback(run, ["umount", "--lazy", str(host.data)])
            stack.callback(host.power_off)
        self.vms: dict[str, str] = {}
        """Ids by name."""

    def _prepare_guests(self, stack: ExitStack, root: Path) -> None:
        self.image = build_image(root)
        self.counters = Counters(root)
        stack.callback(self.counters.close)

    def form(self) -> None:
        """The first makes the authority, and the others join it by token."""
        first, *others = self.hosts
        boot([first])
        for host in others:
            host.join(first)
            host.settings["network.seeds"] = json.dumps([first.peer])
        boot(others)

    def create(self, at: Host, name: str, *options: str, image: str = "counter") -> None:
        at.run("vm", "create", name, "--image", image, "--memory", "64M", *options)
        self.vms[name] = at.json("vm", "show", name)["id"]

    @contextmanager
    def cut(self, ways: Iterable[tuple[Host, Host]]) -> Iterator[None]:
        """What the first of each pair sends to the second vanishes."""
        rules = [f"from {one.address} to {other.address} blackhole" for one, other in ways]
        self.router.configure(*(f"rule add {rule}" for rule in rules))
        yield
        self.router.configure(*(f"rule delete {rule}" for rule in rules))

    def without(self, hosts: Collection[Host]) -> list[Host]:
        return [host for host in self.hosts if host not in hosts]

    def until(self, condition: Callable[[], object], what: str, every: float = 0.5) -> None:
        give_up = time.monotonic() + PATIENCE
        while not condition():
            self.counters.latest()
            assert time.monotonic() < give_up, f"waited in vain for {what}"
            time.sleep(every)

    def places(self) -> dict[str, Host]:
        """Where each machine has counted last."""
        latest, hosts = self.counters.latest(), {host.name: host for host in self.hosts}
        return {name: hosts[latest[id][1]] for name, id in self.vms.items()}

    def has_image_lock(self, name: str) -> bool:
        """Whether QEMU has locked the overlay that the guest has written last."""
        overlays = (self._pool / directory_of(self.vms[name])).glob("root*.qcow2")
        try:
            return is_in_use(max(overlays, key=os.path.getmtime))
        except FileNotFoundError:  # merged meanwhile
            return False

    def until_counting(self, hosts: Collection[Host], vms: Collection[str] = ()) -> None:
        """Wait until every VM, or each of *vms*, counts on one of *hosts*."""
        ids = [self.vms[name] for name in vms or self.vms]
        before, names = self.counters.latest(), [host.name for host in hosts]

        def count() -> bool:
            now = self.counters.latest()
            return all(now.get(id) != before.get(id) and now[id][1] in names for id in ids)

        self.until(count, f"all machines to run on {names}", every=0.2)

    def until_voting(self, count: int) -> None:
        def knows(host: Host) -> bool:
            rows = host.ask("cluster")["voters"]
            return [(row["role"], row["state"]) for row in rows] == [("voter", "serves")] * count

        self.until(lambda: all(map(knows, self.hosts)), f"{count} voters", every=1.0)

    def until_whole(self) -> None:
        """Wait until each machine is on record once, runs, and would survive its node if it is to."""

        def whole() -> bool:
            found = [(name, host) for host in self.hosts for name in host.vms()]
            views = (host.ask(f"vms/{name}") for name, host in found)
            return sorted(name for name, _ in found) == sorted(self.vms) and all(
                vm["state"] == "running" and not vm.get("exposed") for vm in views
            )

        self.until(whole, "one record of each machine", every=1.0)
        self.until_counting(self.hosts)

    def log(self) -> list[str]:
        """What the nodes have warned of since they were started, and in the run before a clean stop."""
        return [
            " ".join([host.name, *(str(record.get(key, "")) for key in SHOWN)])
            for host in self.hosts
            if host.process is not None
            for record in (*host.former_log, *host.process.log())
            if record["level"].lower() != "info"
        ]


def boot(hosts: Collection[Host]) -> None:
    for host in hosts:
        host.boot()
    for host in hosts:
        host.process.wait_ready()


@contextmanager
def open_site(count: int, kind: type[Site] = Site, **settings: str) -> Iterator[Site]:
    with ExitStack() as stack:
        site = kind(stack, count, **settings)
        try:
            yield site
        finally:
            print(*site.log(), sep="\n")
            for host in site.hosts:
                if host.process is not None and (status := host.process.process.poll()) is not None:
                    print(f"{host.name} has ended with {status}: {host.process.text()[-4000:]}")

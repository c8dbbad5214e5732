"""Three nodes with three etcd voters on one LAN, each in its own network namespace.

    with open_cluster() as cluster:
        cluster.hosts[0].request("networks", {"name": "backend", "subnets": ["10.20.0.0/24"]})

Each host's address is on its bridge ``br0``, which a lan can use. The namespace ``outside`` is the
LAN's router and stands for the rest of the world; nothing leads out of the lab.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import signal
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

from bench.harness import ROOT, BenchError, child_environment, python_command
from bench.lab.netns import Lab, Namespace, run
from bench.processes import find_program

DEADLINE_SECONDS = 240.0
"""Only against what hangs."""
BRIDGE = "br0"
LAN, LAN6 = "192.0.2.0/24", "2001:db8:1::/64"
ROUTER, ROUTER6 = "192.0.2.1", "2001:db8:1::1"
CLIENT, CLIENT6 = "198.51.100.1", "2001:db8:2::1"
"""Addresses of ``outside`` that lie behind the LAN's router."""
OUTSIDE_ADDRESS, OUTSIDE_ADDRESS6 = "192.0.2.80", "2001:db8:1::80"
"""Free addresses on the LAN, for a gateway."""
SHARED_POOL = "team"
API_PORT, PEER_PORT = 7400, 7401
_IPV6_ON = {"net.ipv6.conf.all.disable_ipv6": 0, "net.ipv6.conf.default.disable_ipv6": 0}
_T = TypeVar("_T")


def wait_until(condition: Callable[[], _T | None], what: str, every_seconds: float = 0.2) -> _T:
    """Return the first true result of *condition*, counting a BenchError as false."""
    deadline, why = time.monotonic() + DEADLINE_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except BenchError as exc:
            why = f": {exc}"
        time.sleep(every_seconds)
    raise BenchError(f"timed out waiting for {what}{why}")


class Host:
    """A node, and everything else that runs in its network namespace."""

    def __init__(
        self,
        root: Path,
        namespace: Namespace,
        address: str,
        settings: Mapping[str, str],
        module: Sequence[str],
    ) -> None:
        root.mkdir()
        self.name, self.namespace, self.address = root.name, namespace, address
        self.data, self.log = root / "data", root / "node.log"
        self.log.touch()
        self.options = ["--data-dir", str(self.data)]
        """The node's configuration, as options of any ``novacron`` command."""
        for key, value in settings.items():
            self.options += ["--set", f"{key}={value}"]
        self.wrapper: Sequence[str] = ()
        """A command that execs the node's, for example as another user."""
        self._module = module
        self._ready_file = root / "ready.json"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the node; do not wait for READY."""
        self._ready_file.unlink(missing_ok=True)
        command = python_command("-m", *self._module, *self.options)
        with self.log.open("ab") as log:
            self._process = self.namespace.spawn(
                [*self.wrapper, *command, "--ready-file", str(self._ready_file)],
                cwd=ROOT,
                env=child_environment(HOME=str(self.data.parent)),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def wait_ready(self) -> None:
        process = self._process
        assert process is not None
        ready = self._ready_file.exists
        wait_until(lambda: ready() or process.poll() is not None, f"{self.name} to boot", 0.05)
        if process.poll() is not None:
            raise BenchError(f"{self.name} exited with status {process.returncode}")

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        """End the node alone; VMs, etcd and the network service are left as it leaves them."""
        if self._process is not None:
            self._process.send_signal(number)
            self._process.wait(DEADLINE_SECONDS)

    def request(self, path: str, body: object = None, *, method: str = "") -> Any:
        """Return the JSON of a REST call (POST if *body* is given); raise BenchError if it fails."""
        token = (self.data / "secrets" / "admin.token").read_text().strip()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        context = ssl.create_default_context(cafile=self.data / "pki" / "ca.pem")
        client = http.client.HTTPSConnection(
            "127.0.0.1", API_PORT, timeout=DEADLINE_SECONDS, context=context
        )
        method = method or ("GET" if body is None else "POST")
        try:
            with self.namespace.entered():
                client.connect()
            text = None if body is None else json.dumps(body)
            client.request(method, f"/api/v1/{path}", text, headers)
            response = client.getresponse()
            content = response.read().decode()
        except (OSError, http.client.HTTPException) as exc:
            raise BenchError(f"{self.name}: {method} {path}: {exc}") from exc
        finally:
            client.close()
        if response.status >= 300:
            raise BenchError(f"{self.name}: {method} {path}: {content}")
        return json.loads(content)

    def novacron(self, *arguments: str) -> str:
        """Run a command against the node and return its output; raise LabError if it fails."""
        command = python_command("-m", "novacron", *arguments, *self.options)
        return self.namespace.run(command, timeout=DEADLINE_SECONDS)

    def run_task(self, path: str, body: object = None, *, method: str = "") -> Any:
        """Start a task by REST and return its result; raise BenchError unless it succeeds."""
        started = self.request(path, body, method=method)["task"]

        def ended() -> Any:
            task = self.request(f"tasks/{started['id']}")
            return task if task["state"] in ("done", "failed", "cancelled") else None

        task = wait_until(ended, f"the task of {path}", 0.1)
        if task["state"] != "done":
            raise BenchError(f"{path}: {task['error']}")
        return task["result"]

    def processes(self, word: str = "") -> dict[int, str]:
        """Return the command lines that contain *word*, by PID."""
        found = {}
        for pid in map(int, run(["ip", "netns", "pids", self.namespace.name]).split()):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                line = Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ")
                if line and word in line and pid != os.getpid():
                    found[pid] = line
        return found

    def kill(self, word: str, number: signal.Signals = signal.SIGKILL) -> list[int]:
        """Signal the processes whose command lines contain *word*, and return their PIDs."""
        pids = list(self.processes(word))
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        return pids

    def interfaces(self) -> Any:
        """Return the host's network interfaces with their addresses, as ``ip -json`` does."""
        return json.loads(run(["ip", "-n", self.namespace.name, "-json", "address"]))

    def kill_all(self) -> None:
        while self.kill(""):
            time.sleep(0.01)
        self.stop(signal.SIGKILL)

    def power_off(self) -> None:
        """Pull the cable, kill every process, and lose what the kernel held."""
        self.namespace.configure("link set eth0 down")
        self.kill_all()
        self.namespace.run(["nft", "flush", "ruleset"])
        self.namespace.run(["conntrack", "--flush"])
        for link in self.interfaces():
            if link["ifname"].startswith(("nc", BRIDGE)):
                self.namespace.configure(f"link delete {link['ifname']}")

    def power_on(self) -> None:
        _configure_host(self.namespace, self.address)
        self.start()
        self.wait_ready()


def _configure_host(namespace: Namespace, address: str) -> None:
    number = address.rpartition(".")[2]
    namespace.configure(
        f"link add {BRIDGE} address 02:00:00:00:00:{number} up type bridge",
        f"link set eth0 master {BRIDGE} up",
        f"address add {address}/24 dev {BRIDGE}",
        f"address add {ROUTER6}{number[1:]}/64 dev {BRIDGE} nodad",
        f"route add default via {ROUTER}",
        f"route add default via {ROUTER6}",
    )


class Cluster:
    """The hosts ``node-a`` to ``node-c``, which all mount the pool :data:`SHARED_POOL`."""

    def __init__(self, lab: Lab, root: Path, settings: Mapping[str, str], record: bool) -> None:
        self.lab, self.root = lab, root
        self.vm_events = root / "vm-events"
        """If recorded: lines of an event, such as STOP, and QEMU's time, for all VMs."""
        self.switch = lab.namespace("switch")
        self.switch.configure("link add switch up type bridge")
        self.outside = self._plug_in("outside")
        self.outside.configure(
            "link set eth0 up",
            f"address add {ROUTER}/24 dev eth0",
            f"address add {ROUTER6}/64 dev eth0 nodad",
            f"address add {CLIENT}/32 dev lo",
            f"address add {CLIENT6}/128 dev lo",
        )
        (root / SHARED_POOL).mkdir()
        recording = ("bench.nodes.recording_node", str(self.vm_events))
        self.hosts: list[Host] = []
        for number, letter in enumerate("abc"):
            name, address = f"node-{letter}", f"192.0.2.{11 + number}"
            namespace = self._plug_in(letter)
            _configure_host(namespace, address)
            own = {
                "system.name": name,
                "api.listen_address": "0.0.0.0",
                "network.listen_address": "0.0.0.0",
                "network.advertise_address": f"{address}:{PEER_PORT}",
                "network.seeds": json.dumps([f"{one.address}:{PEER_PORT}" for one in self.hosts]),
                "resources.enforce": "warn",
                "vm.pools": json.dumps({SHARED_POOL: str(root / SHARED_POOL)}),
                "vm.shared_pools": json.dumps([SHARED_POOL]),
                "vm.reserved_disk_bytes": "0",
                "api.rate_limit": "1000000",
                "api.rate_burst": "1000000",
                # A node's own deadlines are made for a host of its own.
                "api.request_timeout": "120",
                "boot.health.failures": "100",
                **{
                    f"boot.deadlines.{phase}": "120"
                    for phase in ("pre_init", "core", "services", "post_init", "total")
                },
                **settings,
            }
            module = recording if record else ("novacron.boot",)
            host = Host(root / name, namespace, address, own, module)
            # In memory: on a disk that all share, one host's writes would stall every etcd.
            host.data.mkdir()
            run(["mount", "-t", "tmpfs", "-o", "size=4g,mode=711", "tmpfs", str(host.data)])
            cleanup = lab.enter(contextlib.ExitStack())
            cleanup.callback(run, ["umount", "--lazy", str(host.data)])
            cleanup.callback(host.kill_all)
            self.hosts.append(host)

    def form(self) -> None:
        """Start the first node, let the others join it, and wait until all vote."""
        first, *others = self.hosts
        first.start()
        first.wait_ready()
        for host in others:
            token = first.novacron("token", "create", "--role", "node", "--ttl", "10m").strip()
            host.novacron("join", f"{first.address}:{API_PORT}", "--token", token)
            host.start()
        for host in others:
            host.wait_ready()
        self.wait_for_voters()

    def _plug_in(self, label: str) -> Namespace:
        namespace = self.lab.namespace(label)
        namespace.sysctl(_IPV6_ON)
        self.switch.configure(
            f"link add to-{label} up master switch type veth peer name eth0 netns {namespace.name}"
        )
        return namespace

    def host(self, name: str) -> Host:
        return next(host for host in self.hosts if host.name == name)

    def without(self, *hosts: Host) -> list[Host]:
        return [host for host in self.hosts if host not in hosts]

    def wait_for_voters(self) -> None:
        def all_vote(host: Host) -> bool:
            rows = host.request("cluster")["voters"]
            return [(row["role"], row["state"]) for row in rows] == [("voter", "serves")] * 3

        wait_until(lambda: all(map(all_vote, self.hosts)), "three voters", 0.5)

    def gateway(self, network: str, asked: Host | None = None) -> Host:
        """Wait until *network* has a gateway, and return its host."""
        node = asked or self.hosts[0]
        name = wait_until(lambda: node.request(f"networks/{network}")["gateway_node"], "a gateway")
        return self.host(name)

    def logs(self, lines: int = 25) -> str:
        """Return the end of each node's log, without the progress of its boot."""
        shown = []
        for host in self.hosts:
            log = host.log.read_text(errors="replace").splitlines()
            kept = [line for line in log if line[:1] != "[" and "novacron.environment" not in line]
            shown += [f"--- {host.name}", *kept[-lines:]]
        return "\n".join(shown)


@contextlib.contextmanager
def open_cluster(
    settings: Mapping[str, str] | None = None, *, record_vm_events: bool = False
) -> Iterator[Cluster]:
    """Start a cluster and wait for its voters. On exit, no process, file or namespace is left."""
    find_program("etcd", "etcd-server")
    with tempfile.TemporaryDirectory(prefix="novacron-net-") as directory, Lab() as lab:
        Path(directory).chmod(0o755)  # QEMU runs as another user
        cluster = Cluster(lab, Path(directory), settings or {}, record_vm_events)
        try:
            cluster.form()
            yield cluster
        except Exception as exc:
            exc.add_note(cluster.logs())
            raise

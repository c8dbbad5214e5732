"""Hosts with real systemd: Debian in systemd-nspawn, on a network that has no way out."""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import uuid
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import yaml

from bench.lab.netns import Namespace
from tests.host import builds, manual
from tests.host.builds import run
from tests.waiting import wait_until

DEADLINE_SECONDS = 600
"""Only against what hangs."""
OPERATOR = "olga"
"""An ordinary user with sudo and a home of mode 0700, who types every command."""
HOME = f"/home/{OPERATOR}"
SHARED_POOL = "/mnt/team"
DATA = "/var/lib/novacron"
CLIENT_ADDRESS = "192.0.2.100"
REBOOT_STATUS = 133
SYSTEM_CALLS = "bpf landlock_create_ruleset landlock_add_rule landlock_restrict_self"
"""nspawn forbids them by default. Without bpf, DevicePolicy= would silently do nothing."""


# Most polls start the command line, which takes CPU time from the guest or node that is awaited.
wait_for = partial(wait_until, within=DEADLINE_SECONDS, every=0.5, up_to=2)
NSPAWN_VARIABLES = {
    "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1",
    # The host's own /proc/sys/net. On Debian 13 a service inherits the container's view of it.
    "SYSTEMD_NSPAWN_API_VFS_WRITABLE": "network",
}


class Shell(ABC):
    """Commands on a host, as the operator types them in the home directory."""

    name: str
    sudo = "sudo"

    @abstractmethod
    def attempt(self, line: str, user: str = OPERATOR) -> subprocess.CompletedProcess[str]: ...

    def run(self, line: str, user: str = OPERATOR) -> str:
        done = self.attempt(line, user)
        assert done.returncode == 0, f"{self.name}$ {line}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def succeeds(self, line: str) -> bool:
        return self.attempt(line).returncode == 0

    def novacron(self, arguments: str) -> str:
        return self.run(f"{self.sudo} novacron {arguments}")

    def json(self, arguments: str) -> Any:
        return json.loads(self.novacron(f"{arguments} --json"))

    def state(self, vm: str) -> str | None:
        done = self.attempt(f"sudo novacron vm show {vm} --json")
        return json.loads(done.stdout)["state"] if done.returncode == 0 else None

    def passed_checks(self, options: str = "") -> set[str]:
        """Those of the doctor that found all in order. No check may fail."""
        findings = self.json(f"doctor {options}")["findings"]
        others = {one["check"] for one in findings if one["status"] != "ok"}
        return {one["check"] for one in findings} - others

    def finding(self, check: str) -> dict[str, Any]:
        """What the doctor says about one check, which may have failed."""
        findings = json.loads(self.attempt("sudo novacron doctor --json").stdout)["findings"]
        return next(one for one in findings if one["check"] == check)

    def qemu_pids(self) -> set[str]:
        return set(self.attempt("pgrep -u novacron-vm qemu-system").stdout.split())


class Host(Shell):
    def __init__(self, site: Site, name: str, address: str) -> None:
        self.name, self.address = name, address
        self._site = site
        self._console = site.directory / f"{name}.console"
        self._container: subprocess.Popen[bytes] | None = None
        self._init = 0
        self._namespace = site.add_namespace(name)
        self._cgroup = site.add_cgroup(name)
        self.root = site.cleanup.enter_context(
            builds.overlay(builds.debian_root(site.suite), site.directory / name)
        )
        self.home = self.path(HOME)
        site.cleanup.callback(self.cut_power)
        self.path("/etc/machine-id").write_text(uuid.uuid4().hex + "\n")
        self.path("/etc/hostname").write_text(f"{name}\n")
        names = {"localhost": "127.0.0.1", name: address, **site.servers}
        self.path("/etc/hosts").write_text("".join(f"{at} {one}\n" for one, at in names.items()))
        self.path("/etc/resolv.conf").write_text("")
        self.path("/etc/sudoers.d/operator").write_text(f"{OPERATOR} ALL=(ALL:ALL) NOPASSWD: ALL\n")
        self.path("/var/log/journal").mkdir(exist_ok=True)
        run(
            "chroot",
            self.root,
            "useradd",
            "-m",
            "-K",
            "HOME_MODE=0700",
            "-s",
            "/bin/bash",
            OPERATOR,
        )

    def path(self, inside: str) -> Path:
        return self.root / inside.lstrip("/")

    def mount_data_disk(self, size: str) -> None:
        """Give the data directory a file system of its own from the next boot on, or resize that."""
        data = self.path(DATA)
        if data.is_mount():
            run("mount", "-o", f"remount,size={size}", data)
        else:
            data.mkdir(parents=True)
            run("mount", "-t", "tmpfs", "-o", f"size={size},mode=755", "tmpfs", data)

    def show_boot_id_to_node(self) -> None:
        """The service mounts /proc anew, where it would find the boot id of this machine's kernel."""
        if self._site.suite != "bookworm":
            return  # Later versions of systemd carry the container's own boot id over.
        boot_id, copy = "/proc/sys/kernel/random/boot_id", "/run/boot-id"
        self.path("/etc/tmpfiles.d/boot-id.conf").write_text(f"C {copy} - - - - {boot_id}\n")
        drop_in = self.path("/etc/systemd/system/novacron.service.d/boot-id.conf")
        drop_in.parent.mkdir()
        drop_in.write_text(f"[Service]\nBindReadOnlyPaths={copy}:{boot_id}\n")
        self.run("sudo systemd-tmpfiles --create boot-id.conf")

    def network(self) -> Namespace:
        """For servers of this machine that the host is to find on its own loopback."""
        return Namespace(self._namespace)

    def boot(self) -> None:
        command = (
            *("systemd-nspawn", "--quiet", "--boot", "--register=no", "--keep-unit"),
            *("--link-journal=no", "--resolv-conf=off", "--console=read-only"),
            f"--directory={self.root}",
            f"--machine={self._namespace}",
            f"--network-namespace-path=/run/netns/{self._namespace}",
            "--capability=CAP_NET_ADMIN",
            f"--system-call-filter={SYSTEM_CALLS}",
            f"--bind={self._site.shared_pool}:{SHARED_POOL}",
        )
        with self._console.open("ab") as console:
            self._container = subprocess.Popen(
                ["sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"', self._cgroup, *command],
                env={**os.environ, **NSPAWN_VARIABLES},
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )
        wait_for(self._has_booted, f"{self.name} to boot")

    def _has_booted(self) -> bool:
        assert self._container.poll() is None, self._console.read_text(errors="replace")
        for child in psutil.Process(self._container.pid).children():
            with suppress(psutil.NoSuchProcess):
                if child.name() == "systemd":
                    self._init = child.pid
                    state = self.attempt("systemctl is-system-running", "root").stdout.strip()
                    return state in ("running", "degraded")
        return False

    def shut_down(self, how: str = "poweroff") -> None:
        # The command may be killed by the shutdown that it starts.
        self.attempt(f"sudo systemctl {how}")
        status = self._container.wait(DEADLINE_SECONDS)
        assert status == (REBOOT_STATUS if how == "reboot" else 0)
        self._container = None

    def reboot(self) -> None:
        self.shut_down("reboot")
        self.boot()

    def cut_power(self) -> None:
        if self._container is not None:
            with suppress(ProcessLookupError):
                os.kill(self._init or self._container.pid, signal.SIGKILL)
            self._container.wait()
            self._container = None

    @contextmanager
    def with_one_cpu(self) -> Iterator[int]:
        """Confine all its processes to one CPU, which leaves the others to other tests."""
        allowed = os.sched_getaffinity(0)
        self._set_cpus({max(allowed)})
        try:
            yield max(allowed)
        finally:
            self._set_cpus(allowed)

    def _set_cpus(self, cpus: set[int]) -> None:
        for group in self._cgroup.rglob("cgroup.threads"):
            with suppress(OSError):  # A command's group ends with the command.
                for thread in group.read_text().split():
                    with suppress(ProcessLookupError):
                        os.sched_setaffinity(int(thread), cpus)

    def attempt(self, line: str, user: str = OPERATOR) -> subprocess.CompletedProcess[str]:
        enter = ("nsenter", "--target", str(self._init), "--all", "env", "-i", "LANG=C.UTF-8")
        login = ("/usr/sbin/runuser", "--login", "-w", "LANG", user, "--command", f"set -e; {line}")
        return subprocess.run(
            [*enter, *login],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=DEADLINE_SECONDS,
        )

    def put(self, source: Path, name: str) -> None:
        """Copy a file or a directory into the operator's home."""
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        run("cp", "-rT", source, self.home / name)
        owner = self.home.stat()
        run("chown", "-R", f"{owner.st_uid}:{owner.st_gid}", self.home / Path(name).parts[0])

    def follow(self, heading: str) -> str:
        """Run the commands of a section of the installation guide."""
        return "\n".join(map(self.run, manual.host_commands(heading)))

    def put_package(self, package: Path | None = None) -> None:
        package = package or builds.package(self._site.suite)
        self.put(package, f"dist/{package.name}")

    def install(self, package: Path | None = None) -> None:
        self.put_package(package)
        self.follow("Install the node")

    def install_previous_release(self) -> None:
        self.install(builds.released_package(builds.PREVIOUS_RELEASE, self._site.suite))

    def install_wheel(self, checkout: Path, wheel: Path, heading: str) -> None:
        """Install without the package, as root, by the guide of *checkout*."""
        for name in "configs", "requirements.lock":
            self.put(checkout / name, f"checkout/{name}")
        self.put(wheel, f"checkout/dist/{wheel.name}")
        self.put(builds.locked_wheels(self._site.suite, checkout), "wheels")
        self.path("/etc/pip.conf").write_text(
            f"[global]\nno-index = yes\nfind-links = {HOME}/wheels"
        )
        self.run("sudo apt install python3-venv")
        for line in manual.host_commands(heading, checkout):
            self.run(f"cd {HOME}/checkout; {line}", "root")

    def upgrade(self, heading: str = "Upgrade from a checkout") -> None:
        """Upgrade to the package, which dpkg is told is newer than an installed one."""
        older = r"/^Package: novacron$/,/^$/s/^Version: .*/&~older/"
        self.run(f"sudo sed -i {shlex.quote(older)} /var/lib/dpkg/status")
        self.run("rm -f ~/*.backup ~/dist/novacron_*.deb")
        self.put_package()
        node = self.main_pid("novacron")
        for line in manual.host_commands(heading, page=manual.UPGRADE_GUIDE):
            self.run(line)
        assert self.main_pid("novacron") not in (node, "0")

    def main_pid(self, unit: str) -> str:
        return self.run(f"systemctl show --value --property MainPID {unit}")

    def configure(self, **sections: dict[str, Any]) -> None:
        file = self.path("/etc/novacron/novacron.yaml")
        settings = yaml.safe_load(file.read_text())
        for name, keys in sections.items():
            settings.setdefault(name, {}).update(keys)
        file.write_text(yaml.safe_dump(settings))

    def prepare_for_failover(self) -> None:
        """Install etcd, and configure the shared pool for the node's next start."""
        self.follow("Install etcd")
        self.run(f"sudo chown novacron: {SHARED_POOL}")
        self.configure(vm={"pools": {"team": SHARED_POOL}, "shared_pools": ["team"]})

    def journal(self) -> str:
        units = ("--unit=novacron*", "--lines=60", "--output=cat", "--no-pager")
        command = ("chroot", self.root, "journalctl", "--directory=/var/log/journal", *units)
        return subprocess.run(command, capture_output=True, text=True, errors="replace").stdout

    def consoles(self) -> str:
        """What its guests have printed. The host need not run."""
        logs = self.path("/var/lib/novacron/vm/run").glob("*/console.log")
        return "".join(log.read_text(errors="replace") for log in logs)


class Site:
    """Hosts on one switch, with a directory that all of them mount."""

    def __init__(self, suite: str, directory: Path, cleanup: ExitStack) -> None:
        self.suite, self.directory, self.cleanup = suite, directory, cleanup
        self.hosts: list[Host] = []
        self.members: list[Host] = []
        """The hosts that are in the cluster."""
        self.servers: dict[str, str] = {}
        """By name, the addresses outside the LAN that hosts can reach."""
        self.shared_pool = directory / "team"
        self.shared_pool.mkdir()
        self._prefix = f"nc{uuid.uuid4().hex[:8]}"
        self.switches = Namespace(self.add_namespace("switch"))
        """It has the bridge ``switch``, whose ports are named after the machines."""
        self.switches.configure("link add switch up type bridge")

    def add_namespace(self, name: str) -> str:
        namespace = f"{self._prefix}-{name}"
        run("ip", "netns", "add", namespace)
        self.cleanup.callback(run, "ip", "netns", "delete", namespace)
        return namespace

    def add_cgroup(self, name: str) -> Path:
        mounted = run("findmnt", "--noheadings", "--first-only", "-t", "cgroup2", "-o", "TARGET")
        cgroup = Path(mounted.strip(), f"{self._prefix}-{name}")
        cgroup.mkdir()
        self.cleanup.callback(run, "find", cgroup, "-depth", "-type", "d", "-delete")
        return cgroup

    def add_host(self, lan: str = "192.0.2", data_disk: str = "", name: str = "") -> Host:
        """A booted Debian without NovaCron."""
        name = name or f"node-{'abcdef'[len(self.hosts)]}"
        address = f"{lan}.{10 + len(self.hosts)}"
        host = Host(self, name, address)
        self.hosts.append(host)
        self._plug_in(name, address)
        for server in self.servers.values():
            host.network().configure(f"route add {server} dev eth0")
        if data_disk:
            host.mount_data_disk(data_disk)
        host.boot()
        return host

    def add_client(self) -> Namespace:
        """A machine on the hosts' switch, from which a test can connect."""
        client = Namespace(self.add_namespace("client"))
        # Chromium aborts its requests when an address changes (ERR_NETWORK_CHANGED), and an IPv6
        # link-local address would become valid about two seconds after the link is up.
        client.sysctl({"net.ipv6.conf.default.disable_ipv6": 1})
        self._plug_in("client", CLIENT_ADDRESS)
        return client

    def add_server(self, name: str, address: str) -> Namespace:
        """A machine that the hosts added later find by its name, whatever their LAN."""
        label = name.partition(".")[0]
        namespace = Namespace(self.add_namespace(label))
        self._plug_in(label, address)
        namespace.configure("link set lo up", "route add default dev eth0")
        self.servers[name] = address
        return namespace

    def _plug_in(self, name: str, address: str) -> None:
        self.switches.configure(
            f"link add {name} up master switch type veth peer name eth0 netns {self._prefix}-{name}"
        )
        Namespace(f"{self._prefix}-{name}").configure(
            f"address add {address}/24 dev eth0", "link set eth0 up"
        )

    def form_cluster(self) -> None:
        """Join the hosts as the installation guide says, with a shared pool and etcd."""
        for host in self.hosts:
            host.prepare_for_failover()
        self.join_hosts()
        self.members = list(self.hosts)
        self.wait_for_voters()

    def join_hosts(self) -> None:
        self.run_on_named_hosts(manual.joining_commands())

    def run_on_named_hosts(self, lines: list[str]) -> None:
        """Each command is given what the one before printed. Those for absent hosts are left out."""
        hosts, printed = {host.name: host for host in self.hosts}, ""
        for line in lines:
            command, _, comment = line.partition("# on ")
            if host := hosts.get(comment.split()[0].strip(":,")):
                printed = host.run(f"echo {shlex.quote(printed)} | {command}")

    def form_cluster_by_hand(self) -> None:
        """The same with edited files, as docs/reference/clusters.md says and earlier releases need."""
        first, *others = self.members = list(self.hosts)
        for host in self.hosts:
            host.prepare_for_failover()
            host.configure(
                api={"listen_address": "0.0.0.0"},
                network={
                    "listen_address": "0.0.0.0",
                    "advertise_address": f"{host.address}:7401",
                    "seeds": [f"{first.address}:7401"],
                },
            )
        first.run("sudo systemctl restart novacron")
        for host in others:
            first.novacron("token create --role node --ttl 10m --output join.token")
            run("mv", first.home / "join.token", host.home)
            host.run("sudo systemctl stop novacron")
            host.novacron(f"join {first.address} --token-file join.token")
            host.run("sudo systemctl start novacron")
        self.wait_for_voters()

    def wait_for_voters(self) -> None:
        """Until the state is in etcd on every host, or with two hosts on the first."""

        def serving(host: Host) -> bool:
            done = host.attempt("sudo novacron cluster status --json")
            rows = json.loads(done.stdout or "{}").get("voters", [])
            return [row["state"] for row in rows] == ["serves"] * len(self.members) and (
                len(rows) < 3 or {row["role"] for row in rows} == {"voter"}
            )

        for host in self.members:
            wait_for(lambda host=host: serving(host), f"{host.name} to see all voters")

"""One dnsmasq for each active gateway: DHCP, router advertisements and DNS.

It outlives the network service, so that a restart interrupts nothing, but not the gateway's lease.
"""

from __future__ import annotations

import contextlib
import fcntl
import glob
import hashlib
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from novacron.durable import make_directory, write_atomically
from novacron.vm.errors import VmUnavailableError
from novacron.vm.networks.description import DNS_SUFFIX, Gateway, PrivateNetwork, bridge_name
from novacron.vm.networks.kernel.commands import TIMEOUT_SECONDS, require_program
from novacron.vm.networks.kernel.gateway_plan import DNS_PORT
from novacron.vm.networks.kernel.isolation import ROUTER_LIFETIME_SECONDS
from novacron.vm.networks.kernel.probe_packets import PROBE_MAC

_LEASE: Final = "7d"
_RENEWAL_SECONDS: Final = 3600  # so that changed options reach the guests
_PUBLIC_DIRECTORY: Final = Path("/run/novacron-dnsmasq")
_ABANDONED_SECONDS: Final = 3600
_POLL_SECONDS: Final = 0.005
# Ends its process group when dnsmasq ends, the uptime passes the number in the file `until`, or
# that file is gone. Its standard input holds the lock that shows that the group exists.
_WATCHER: Final = """exec 3<&0
echo $$ >group
"$@" & server=$!
(
  while read now rest </proc/uptime && read last <until && [ "${now%.*}" -le "$last" ]
  do sleep 3; done
  kill -KILL 0
) &
wait $server
kill -KILL 0
"""


def files_directory(state_directory: Path) -> Path:
    """Return where the servers' files go; dnsmasq reads them as an unprivileged user."""
    path = state_directory.resolve()
    if all(parent.stat().st_mode & 0o001 for parent in path.parents if parent.exists()):
        return path
    # Those of killed nodes; a running gateway keeps writing to its directory.
    # Path.glob would fail if another node removed its directory meanwhile.
    for abandoned in map(Path, glob.glob(f"{_PUBLIC_DIRECTORY}/*/dnsmasq-*")):
        with contextlib.suppress(OSError):
            if abandoned.stat().st_mtime < time.time() - _ABANDONED_SECONDS:
                shutil.rmtree(abandoned)
                abandoned.parent.rmdir()
    return _PUBLIC_DIRECTORY / hashlib.sha256(os.fsencode(path)).hexdigest()[:16]


def configuration(network: PrivateNetwork, gateway: Gateway) -> dict[str, str]:
    """Return the text of each of dnsmasq's files, by name."""
    bridge, domain = bridge_name(network.id), f"{network.name}.{DNS_SUFFIX}".lower()
    options = [
        f"interface={bridge}",
        "except-interface=lo",
        "bind-interfaces",
        f"port={DNS_PORT}",
        "user=nobody",
        "no-hosts",
        "domain-needed",
        f"local=/{domain}/",
        "leasefile-ro",
        "dhcp-authoritative",
        "dhcp-ignore=tag:!known",
        f"dhcp-host={PROBE_MAC}",  # known, so that it is answered, but without an address
        "dhcp-ignore-names",
        "dhcp-ignore-clid",
        "dhcp-lease-max=1000000",
        "no-ping",
        "quiet-dhcp",
        "quiet-dhcp6",
        "quiet-ra",
        *(f"server={server}" for server in gateway.dns),
    ]
    if gateway.dns or not gateway.nat:  # the host's resolver would be a way out
        options.append("no-resolv")
    for router in network.routers:
        subnet = router.network
        options.append(f"rev-server={subnet}")
        if router.version == 4:
            options += [
                f"dhcp-range={subnet.network_address},static,{subnet.netmask},{_LEASE}",
                f"dhcp-option=option:dns-server,{router.ip}",
                f"dhcp-option=option:domain-name,{domain}",
                f"dhcp-option=option:domain-search,{domain}",
                f"dhcp-option=option:T1,{_RENEWAL_SECONDS}",
                f"dhcp-option-force=option:mtu,{network.mtu}",
                "dhcp-option=tag:no-default-route,option:router",
            ]
        else:
            options += [
                f"dhcp-range={router.ip},static,{max(subnet.prefixlen, 64)},{_LEASE}",
                f"dhcp-option=option6:dns-server,[{router.ip}]",
                f"dhcp-option=option6:domain-search,{domain}",
                "enable-ra",
                f"ra-param={bridge},mtu:{network.mtu},600,{ROUTER_LIFETIME_SECONDS}",
                # Guests renew with the server that has this identity, on whichever node it is.
                f"dhcp-duid=32473,{network.id.to_bytes(3).hex(':')}",
            ]
    reservations, host_options, names = [], [], []
    for host in gateway.hosts:
        tag = host.mac.replace(":", "")
        fields = [host.mac, f"set:{tag}", *([] if host.default_route else ["set:no-default-route"])]
        fields += [str(a) if a.version == 4 else f"[{a}]" for a in host.addresses]
        reservations.append(",".join(fields))
        # Not in the reservation, where dnsmasq would misread names such as "ignore", "5m" or "a.b".
        host_options.append(f'tag:{tag},12,"{host.name}"')
        # Without the domain, a VM named like a public host would receive that host's traffic.
        short = "" if "." in host.name else f" {host.name}"
        names += [f"{address} {host.name}.{domain}{short}" for address in host.addresses]
    files = {
        "dnsmasq.conf": options,
        "dhcp-hostsfile": reservations,
        "dhcp-optsfile": host_options,
        "addn-hosts": names,
    }
    return {name: "".join(f"{line}\n" for line in lines) for name, lines in files.items()}


class Dnsmasq:
    """The server whose files are in *directory*, whichever process started it. Raises OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._child: subprocess.Popen[bytes] | None = None
        self._served: tuple[PrivateNetwork, int] | None = None

    def sync(self, network: PrivateNetwork, gateway: Gateway, remaining_seconds: float) -> None:
        """Start, reload or restart it as needed. Raises VmUnavailableError if it does not start."""
        server = self._server()
        index = socket.if_nametoindex(bridge_name(network.id))
        if server is not None and (network, index) == self._served:
            return
        self._served = None
        files = configuration(network, gateway)
        # Its sockets are bound to the bridge's index, which changes when a deleted bridge is repaired.
        files["dnsmasq.conf"] += f"# interface index {index}\n"
        old = {name: self._read(name) for name in files}
        # It remembers leases in memory, and would not give a released address to another NIC.
        released = set(old["dhcp-hostsfile"].split()) - set(files["dhcp-hostsfile"].split())
        if released or old["dnsmasq.conf"] != files["dnsmasq.conf"]:
            server = None
        if server is None:
            self._kill()
        make_directory(self._directory)
        self._open_directories()
        for name, text in files.items():
            if text != old[name] or server is None:
                write_atomically(self._directory / name, text.encode())
            (self._directory / name).chmod(0o644)
        self.extend(remaining_seconds)
        if server is None:
            self._start(network)
        else:
            os.kill(server, signal.SIGHUP)
        self._served = network, index

    def extend(self, remaining_seconds: float) -> None:
        """Let it run for that long, even if no network service is left to stop it."""
        until = float(Path("/proc/uptime").read_text().split()[0]) + remaining_seconds
        with contextlib.suppress(FileNotFoundError):
            write_atomically(self._directory / "until", f"{int(until)}\n".encode())

    def stop(self) -> None:
        """End it and delete its files."""
        self._kill()
        shutil.rmtree(self._directory, ignore_errors=True)
        if self._directory.parent.parent == _PUBLIC_DIRECTORY:
            with contextlib.suppress(OSError):  # another network still has files there
                self._directory.parent.rmdir()

    def _open_directories(self) -> None:
        parent = self._directory.parent
        public = [_PUBLIC_DIRECTORY] if parent.parent == _PUBLIC_DIRECTORY else []
        for path in (*public, parent, self._directory):
            path.chmod(path.stat().st_mode | 0o011)

    def _start(self, network: PrivateNetwork) -> None:
        directory = self._directory
        command = [
            require_program("dnsmasq"),
            "--keep-in-foreground",
            f"--conf-file={directory}/dnsmasq.conf",
            f"--pid-file={directory}/pid",
            *(f"--{n}={directory}/{n}" for n in ("dhcp-hostsfile", "dhcp-optsfile", "addn-hosts")),
        ]
        for name in ("pid", "group", "lock"):
            (directory / name).unlink(missing_ok=True)
        with (directory / "lock").open("wb") as lock, (directory / "errors").open("wb") as errors:
            fcntl.flock(lock, fcntl.LOCK_EX)
            child = self._child = subprocess.Popen(
                ["/bin/sh", "-c", _WATCHER, "novacron-dnsmasq", *command],
                stdin=lock,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                cwd=directory,
                env={"LC_ALL": "C", "PATH": os.defpath},
                start_new_session=True,
            )
        # It writes the pid file once it has its sockets.
        _wait_until(lambda: child.poll() is not None or self._server() is not None)
        if self._server() is None:
            self._kill()
            raise VmUnavailableError(
                f"cannot start DHCP and DNS for network {network.name}",
                why=self._read("errors").strip()[:500] or "dnsmasq did not start",
                remedy="if another DHCP server holds port 67, bind it to its own interfaces "
                "(for dnsmasq: bind-dynamic)",
            )

    def _read(self, name: str) -> str:
        try:
            return (self._directory / name).read_text(errors="replace")
        except FileNotFoundError:
            return ""

    def _group(self) -> int | None:
        """Return the id of its process group. The lock rules out that the id was reused."""
        if self._child is not None and self._child.poll() is None:
            return self._child.pid
        try:
            with (self._directory / "lock").open("rb") as lock:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return int(self._read("group") or 0) or None
        except FileNotFoundError:
            pass
        return None

    def _server(self) -> int | None:
        """Return the pid of dnsmasq, if it is running."""
        with contextlib.suppress(ProcessLookupError, ValueError):
            pid = int(self._read("pid"))
            if pid > 0 and os.getpgid(pid) == self._group():
                return pid
        return None

    def _kill(self) -> None:
        # The server first: its watcher ends only after reaping it, when its ports are free.
        if (server := self._server()) is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(server, signal.SIGKILL)
            _wait_until(lambda: self._group() is None, 1.0)
        if (group := self._group()) is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(group, signal.SIGKILL)
            _wait_until(lambda: self._group() is None)


def _wait_until(condition: Callable[[], bool], seconds: float = TIMEOUT_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)

"""The test guest, migrated back and forth by plain QEMU in each of its settings."""

from __future__ import annotations

import itertools
import math
import secrets
import time
from collections.abc import Callable
from pathlib import Path

from bench.harness import BenchError, Figures
from bench.vm.migration.bare_qemu import TIMEOUT_SECONDS, BareQemu
from bench.vm.migration.hosts import Hosts
from guest.build import READY
from novacron.units import MIB

FIRST_PORT = 4444
POLL_SECONDS = 0.02
MAX_DOWNTIME_MS = 2_000_000
METHODS = ("multifd", "multifd+zstd", "xbzrle")
SETTINGS = (*METHODS, *(f"{method}+tls" for method in METHODS))
MIN_RESENT_PAGES = 4000
"""With fewer, data still queued from the first round would skew the cost per page."""


def is_encrypted(setting: str) -> bool:
    return setting.endswith("+tls")


def resent_page_cost(pages: float, wire_bytes: float) -> Figures:
    return {"bytes_per_resent_page": wire_bytes / pages} if pages >= MIN_RESENT_PAGES else {}


class QemuVm:
    def __init__(
        self, hosts: Hosts, memory_bytes: int, channels: int, disk_image: Path | None = None
    ) -> None:
        self._hosts = hosts
        self._memory_bytes = memory_bytes
        self._channels = channels
        self._disk_image = disk_image
        self._numbers = itertools.count()
        self.side = 0
        """The index of the host that has the VM."""
        (hosts.folder / "keys.psk").write_text(f"qemu:{secrets.token_hex(32)}\n")
        self._guest = self._start(0, incoming=False)

    def wait_booted(self) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while READY.encode() not in self._guest.console.read_bytes():
            if time.monotonic() > deadline:
                raise BenchError("timed out waiting for the guest to boot")
            time.sleep(0.1)

    def close(self) -> None:
        self._guest.kill()

    def run_workload(self, request: str) -> str:
        response = self._guest.query_guest(request)
        if response.startswith(("error", "LOST")):
            raise BenchError(f"memory {request} failed in plain QEMU's guest: {response}")
        return response

    def run_shell(self, text: str) -> None:
        self._guest.run_in_guest(text)

    def set_paused(self, paused: bool) -> None:
        self._guest.execute("stop" if paused else "cont")

    def _start(self, side: int, *, incoming: bool) -> BareQemu:
        folder = self._hosts.folder / f"qemu-{next(self._numbers)}"
        folder.mkdir()
        return BareQemu(
            self._hosts.nodes[side].namespace,
            folder,
            self._hosts.boot_files,
            self._memory_bytes,
            self._disk_image,
            incoming=incoming,
        )

    def _configure(self, qemu: BareQemu, end: str, setting: str, downtime_limit_ms: int) -> None:
        words = setting.split("+")
        capabilities = {name: name in words for name in ("multifd", "xbzrle")}
        switched = [
            {"capability": name, "state": state}
            for name, state in (capabilities | {"auto-converge": True}).items()
        ]
        qemu.execute("migrate-set-capabilities", {"capabilities": switched})
        folder = self._hosts.folder
        parameters = {
            "max-bandwidth": 2**40,
            "downtime-limit": downtime_limit_ms,
            "multifd-channels": self._channels,
            "multifd-compression": "zstd" if "zstd" in words else "none",
            "xbzrle-cache-size": 512 * MIB,
            "tls-creds": qemu.ensure_tls_credentials(folder, end) if "tls" in words else "",
        }
        qemu.execute("migrate-set-parameters", parameters)

    def migrate(
        self,
        setting: str,
        downtime_limit_ms: int,
        timeout_seconds: float = math.inf,
        sample: Callable[[], None] = lambda: None,
        on_timeout: Callable[[], None] = lambda: None,
    ) -> Figures:
        """Migrate to the other host, and call *sample* regularly until the guest runs there.

        After *timeout_seconds* the migration is forced to its end, and ``seconds`` is infinite. It is
        not cancelled, because that hangs QEMU 7.2 with multifd and TLS.
        """
        target, cable = 1 - self.side, self._hosts.cable
        commanded_at = time.time()
        waiting = self._start(target, incoming=True)
        self._configure(self._guest, "client", setting, downtime_limit_ms)
        self._configure(waiting, "server", setting, downtime_limit_ms)
        uri = f"tcp:{(cable.address_a, cable.address_b)[target]}:{FIRST_PORT + next(self._numbers)}"
        waiting.execute("migrate-incoming", {"uri": uri})
        began = time.time()
        self._guest.execute("migrate", {"uri": uri})
        later_rounds: list[tuple[int, int]] = []  # pages and link bytes so far

        def poll_status() -> str:
            found = self._guest.execute("query-migrate")
            if found["status"] == "failed":
                raise BenchError(f"plain QEMU's migration ({setting}) failed: {found}")
            if memory := found.get("ram"):
                pages = memory["normal"] + found.get("xbzrle-cache", {}).get("pages", 0)
                if (pages + memory["duplicate"]) * memory["page-size"] >= memory["total"]:
                    later_rounds.append((pages, self._hosts.link_bytes()))
            return str(found["status"])

        def resent() -> Figures:
            first, last = (later_rounds[0], later_rounds[-1]) if later_rounds else ((0, 0), (0, 0))
            return resent_page_cost(last[0] - first[0], last[1] - first[1])

        cut_off: Figures = {}
        while poll_status() != "completed":
            sample()
            if not cut_off and time.time() > began + timeout_seconds:
                cut_off = resent() | {"seconds": math.inf}
                on_timeout()
                self._guest.execute("migrate-set-parameters", {"downtime-limit": MAX_DOWNTIME_MS})
            if time.time() > began + timeout_seconds + TIMEOUT_SECONDS:
                raise BenchError(f"plain QEMU's migration ({setting}) hangs")
            time.sleep(POLL_SECONDS)
        while waiting.execute("query-status")["status"] != "running":
            time.sleep(POLL_SECONDS / 4)
        sample()
        poll_status()
        # Use the events: QEMU's statistics stop once the last bytes are in the socket buffer.
        stopped, resumed = self._guest.events["STOP"], waiting.events["RESUME"]
        self._guest.kill()
        self._guest, self.side = waiting, target
        figures = {"seconds": resumed - began, "downtime_ms": (resumed - stopped) * 1000}
        figures["command_seconds"] = time.time() - commanded_at
        return cut_off or figures | resent()

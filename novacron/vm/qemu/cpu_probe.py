"""Probes a short-lived QEMU for the CPU that it would give a guest.

The launcher starts that QEMU, because the node's own unit has no ``/dev/kvm``.
"""

from __future__ import annotations

import contextlib
import json
import logging
import socket
from collections.abc import Sequence
from typing import Any

import trio

from novacron.component import JsonObject
from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.qemu.command_line import CPU_MODEL, SANDBOX
from novacron.vm.qemu.cpu_models import invalid_cpu_model_error
from novacron.vm.qemu.features import GuestCpu, cpu_queries, parse_cpu_query_results
from novacron.vm.qemu.installation import Qemu
from novacron.vm.qemu.launcher import Launcher

log = logging.getLogger("novacron.vm")

TIMEOUT_SECONDS = hang_timeout(20.0)
FIRST_VCPU = "/machine/unattached/device[0]"
"""The QOM path of vCPU 0 on the ``pc`` machine type."""
MONITOR_DESCRIPTOR = 4
REMEMBERED_SECONDS = 60.0
"""A migration asks three times. New microcode can change the answer at any time."""


class CpuProbeError(VmUnavailableError):
    """The CPU probe failed. Callers continue without its result, and warn."""

    def __init__(self, why: str) -> None:
        super().__init__("cannot probe the CPU with QEMU", why=why)


class _QemuRefusedError(CpuProbeError):
    """QEMU exited before its monitor responded."""


class CpuProbe:
    """Probes and caches the CPU features that this host offers to guests."""

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        self._probed_qemu: Qemu | None = None
        self._lock = trio.Lock()
        self._recent: dict[tuple[Qemu, str, str, str], tuple[float, GuestCpu]] = {}
        """The results of :meth:`probe` by its arguments, each with the time when it expires."""
        self.host_features: frozenset[str] = frozenset()
        """KVM's CPU features, by QEMU's names; empty if unknown or without KVM."""
        self.vendor = ""
        """As CPUID names it; empty like :attr:`host_features`."""
        self.problem = ""
        """Why the last host probe failed, if it did."""

    async def probe_host(self, qemu: Qemu, accelerator: str) -> None:
        """Probe :attr:`host_features` once per QEMU binary. The next call retries a failure."""
        if accelerator != "kvm":
            return
        async with self._lock:
            if self._probed_qemu == qemu:
                return
            try:
                cpu = await self._probe_model_in_qemu(qemu, accelerator, qemu.machine_type, "host")
            except CpuProbeError as exc:
                if not self.problem:
                    log.warning("%s; new VMs get a CPU model without mitigation flags", exc)
                self.host_features, self.problem = frozenset(), str(exc)
            else:
                self.host_features, self.problem, self._probed_qemu = cpu.features, "", qemu
                self.vendor = cpu.vendor

    async def probe(self, qemu: Qemu, accelerator: str, machine_type: str, model: str) -> GuestCpu:
        """Return the CPU that a guest with *model* would get on this host.

        Raises VmInvalidError if QEMU rejects the model, and CpuProbeError if the probe fails.
        """
        key, now = (qemu, accelerator, machine_type, model), trio.current_time()
        self._recent = {known: one for known, one in self._recent.items() if one[0] > now}
        if key in self._recent:
            return self._recent[key][1]
        try:
            cpu = await self._probe_model_in_qemu(*key)
        except _QemuRefusedError as exc:
            if model == CPU_MODEL:
                raise
            # QEMU's messages vary by version. The model is at fault if the default one starts.
            await self._probe_model_in_qemu(qemu, accelerator, machine_type, CPU_MODEL)
            raise invalid_cpu_model_error(model, exc.why) from None
        self._recent[key] = now + REMEMBERED_SECONDS, cpu
        return cpu

    async def _probe_model_in_qemu(
        self, qemu: Qemu, accelerator: str, machine_type: str, model: str
    ) -> GuestCpu:
        argv = [qemu.path, "-S", "-nodefaults", "-no-user-config", "-display", "none", "-m", "16"]
        argv += ["-sandbox", SANDBOX, "-machine", machine_type, "-accel", accelerator]
        argv += ["-cpu", model]
        queries = cpu_queries(model, FIRST_VCPU)
        try:
            with stalls.fail_after(TIMEOUT_SECONDS):
                output, replies = await query_qemu(self._launcher, argv, queries)
        except trio.TooSlowError:
            raise CpuProbeError(f"QEMU did not respond within {TIMEOUT_SECONDS:g} s") from None
        except (VmError, OSError) as exc:
            raise CpuProbeError(str(exc)) from exc
        try:
            results = parse_replies(replies)
            if not results:
                raise _QemuRefusedError(_summarize_qemu_errors(output))
            return parse_cpu_query_results(results)
        except (AttributeError, KeyError, TypeError, ValueError) as exc:
            raise CpuProbeError(f"unexpected response from QEMU: {exc}") from exc


async def query_qemu(
    launcher: Launcher, argv: Sequence[str], queries: Sequence[tuple[str, JsonObject]]
) -> tuple[str, bytes]:
    """Run QEMU with *queries*; return its output and QMP replies, which fit the socket buffer."""
    commands = [
        {"execute": "qmp_capabilities"},
        *({"execute": name, "arguments": arguments, "id": name} for name, arguments in queries),
        {"execute": "quit"},
    ]
    monitor = ["-chardev", f"socket,id=qmp,fd={MONITOR_DESCRIPTOR}"]
    monitor += ["-mon", "chardev=qmp,mode=control"]
    ours, theirs = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    with ours, theirs:
        ours.sendall("".join(f"{json.dumps(one)}\n" for one in commands).encode())
        # QEMU drops a disconnected client's commands. As it holds our end too, it reaches
        # `quit` even if this node dies.
        output = await launcher.run_and_capture(
            *argv, *monitor, descriptors=(theirs.fileno(), ours.fileno())
        )
        replies = b""
        with contextlib.suppress(BlockingIOError):
            while piece := ours.recv(65536):
                replies += piece
    return output, replies


def parse_replies(replies: bytes) -> list[Any]:
    """Return the results in QMP replies. Raises CpuProbeError if a query failed."""
    results = []
    for reply in map(json.loads, replies.splitlines()):
        if "error" in reply:
            raise CpuProbeError(f"QEMU refused {reply.get('id')}: {reply['error']['desc']}")
        if "id" in reply:
            results.append(reply["return"])
    return results


def _summarize_qemu_errors(output: str) -> str:
    lines = [line.strip() for line in output.splitlines() if line and "warning:" not in line]
    return "; ".join(lines)[:300] or "QEMU exited without a message"

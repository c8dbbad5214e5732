"""Creates the test's guests, and talks to the programs in them (``guest/probe.c``)."""

from __future__ import annotations

import contextlib
import json
import re
import secrets
from collections.abc import AsyncGenerator, AsyncIterator
from itertools import count
from typing import Any, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.checks.selftest.calls import PAUSE_SECONDS
from novacron.orchestration.checks.selftest.guest_files import INSTALL_REMEDY, find_guest
from novacron.orchestration.checks.selftest.results import CheckError, LeftOutError
from novacron.orchestration.checks.selftest.run import Run
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.storage.images.component import VmImages
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import full_name
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmCapacityError
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.packaged_guests import FILES
from novacron.vm.storage.pool import LOCAL

GUEST_VERSION: Final = 1
READY_LINE: Final = "NovaCron guest ready"
PROBE: Final = "/opt/probe"
DISK: Final = "/dev/vda"
SMALL_MEMORY_BYTES: Final = 256 * MIB
LARGE_MEMORY_BYTES: Final = 4608 * MIB
"""Over 4 GiB even after the kernel's share, so that programs run above the 32-bit addresses."""
MAX_CPUS: Final = 4
DISK_MIB: Final = 16
PATTERN_MIB: Final = 4
BOOT_SECONDS: Final = hang_timeout(120.0)
EMULATED_BOOT_SECONDS: Final = hang_timeout(600.0)
COMMAND_SECONDS: Final = hang_timeout(120.0)
POLL_SECONDS: Final = 0.25
STORAGE_REMEDY: Final = "put no VMs on this storage until you know why: check `journalctl -k` on the host and the storage's own logs, and report it with --report"

_APPEND: Final = "console=ttyS0 quiet network=manual ipv6.disable_ipv6=1"
"""The guest takes no IP address, so none can conflict with the operator's."""
_EMULATED_APPEND: Final = (
    "cryptomgr.notests mitigations=off nokaslr noreplace-smp rodata=off "
    "initcall_blacklist=cubictcp_register,dev_map_init,bpf_rstat_kfunc_init,"
    "bpf_key_sig_kfuncs_init,trace_eval_init,tracer_init_tracefs,init_blk_tracer,"
    "init_kprobe_trace,crypto_kdf108_init,blake2s_mod_init,init_encrypted,slab_sysfs_init"
)
"""Skips what is slow under emulation. Under KVM the guest must use the CPU's mitigations."""


class Pattern(Record):
    """Contents of a disk that follow from a seed."""

    seed: int
    offset_mib: int


class Guest:
    """A VM of the test, and the host that it is on."""

    def __init__(self, run: Run, name: str, host: HostStatus) -> None:
        self._calls = run.calls
        self.name = name
        self.host = host
        self.boot_seconds = 0.0
        self.facts: dict[str, Any] = {}

    async def task(self, operation: str, **fields: Any) -> Any:
        return await self._calls.task(operation, vm=self.name, **fields)

    async def shell(self, line: str, timeout_seconds: float = COMMAND_SECONDS) -> str:
        """Return the output of a command line. Raises CheckError if it fails."""
        done = await self._calls.call(
            "vm.exec", vm=self.name, command=("sh", "-c", line), timeout=min(timeout_seconds, 3600)
        )
        if done["exit_code"] != 0:
            said = " ".join((done["stderr"] or done["stdout"]).split())[-300:]
            raise CheckError("guest.error", f"the guest on {self.host.name} reports: {said}")
        output: str = done["stdout"]
        return output.strip()

    async def match(
        self, line: str, pattern: str, timeout_seconds: float = COMMAND_SECONDS
    ) -> re.Match[str]:
        """Return the output of a command line, which a damaged guest may garble. Raises CheckError."""
        output = await self.shell(line, timeout_seconds)
        if (found := re.fullmatch(pattern, output)) is None:
            said = " ".join(output.split())[-300:] or "nothing"
            raise CheckError("guest.error", f"the guest on {self.host.name} reports: {said}")
        return found

    async def number(self, line: str) -> int:
        return int((await self.match(line, r"\d{1,20}"))[0])

    async def wait_booted(self) -> None:
        """Wait until the guest answers, and read its :attr:`facts`. Raises CheckError."""
        began, console = trio.current_time(), ""
        is_real = self.host.accelerator == "kvm"
        while True:
            with contextlib.suppress(NovaCronError):  # There is none until QEMU has started.
                console = (await self._calls.call("vm.log", vm=self.name))["text"]
            if READY_LINE in console:
                break
            vm = await self._calls.read("vm.read", vm=self.name)
            is_late = trio.current_time() - began > (
                BOOT_SECONDS if is_real else EMULATED_BOOT_SECONDS
            )
            if vm["state"] == "stopped" or is_late or "Kernel panic" in console:
                cause = vm["last_exit"] or vm["why"] or f"it is {vm['state']}"
                last = " | ".join(console.strip().splitlines()[-3:]) or "nothing"
                raise CheckError(
                    "guest.no_boot",
                    f"the guest did not boot on {self.host.name}: {cause}; its console says {last}",
                    f"run `novacron doctor --node {self.host.name}`, and read `journalctl -k` there",
                )
            # An emulated guest needs the CPU time that polling takes.
            await trio.sleep(POLL_SECONDS if is_real else PAUSE_SECONDS)
        self.boot_seconds = round(trio.current_time() - began, 1)
        await self.read_facts()

    async def read_facts(self) -> None:
        output = await self.shell(f"[ ! -x {PROBE} ] || {PROBE} facts")
        try:
            self.facts = json.loads(output or "{}")
        except ValueError:
            summary = f"the guest on {self.host.name} reports: {output[-300:]}"
            raise CheckError("guest.error", summary) from None
        if self.facts.get("version") != GUEST_VERSION:
            raise CheckError("guest.outdated", "the guest is of another release", INSTALL_REMEDY)

    async def write(self, offset_mib: int) -> Pattern:
        """Write new contents to the disk, durably, and read them back."""
        pattern = Pattern(secrets.randbits(31), offset_mib)
        await self._use_disk("write", pattern)
        return pattern

    async def verify(self, *patterns: Pattern) -> None:
        for pattern in patterns:
            await self._use_disk("check", pattern)

    async def _use_disk(self, verb: str, pattern: Pattern) -> None:
        line = f"{PROBE} disk {verb} {DISK} {pattern.seed} {pattern.offset_mib} {PATTERN_MIB}"
        if wrong := await self.number(line):
            raise CheckError(
                "disk.wrong_data",
                f"on {self.host.name}, {wrong} disk blocks differ from what the guest has written",
                STORAGE_REMEDY,
            )

    async def delete(self) -> None:
        """Give the host its room back. What fails here is left to the cleanup."""
        with contextlib.suppress(NovaCronError):
            await self.task("vm.delete", force=True)


class Guests:
    """Creates guests. A host's small *resident* serves several checks, to save boots."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._numbers = count(1)
        self._residents: dict[str, Guest] = {}

    def new_name(self, role: str) -> str:
        return full_name(self._run.project, f"{role}-{next(self._numbers)}")

    async def import_guest(self) -> None:
        directory = await find_guest()
        for name in FILES:
            await self.import_image(name, "boot", LOCAL, await (directory / name).read_bytes())

    async def import_image(self, name: str, kind: str, pool: str, content: bytes) -> str:
        """Import an image into the test's project on this node, and return its full name."""

        async def chunks() -> AsyncGenerator[bytes, None]:
            for start in range(0, len(content), MIB):
                yield content[start : start + MIB]

        run, name = self._run, full_name(self._run.project, name)
        images = (await run.orchestration.feature(VmImages).use()).images
        async with contextlib.aclosing(chunks()) as upload:
            task = await images.receive(
                name, kind, "", len(content), pool, run.calls.caller, upload
            )
        await run.calls.follow(task.view())
        return name

    @staticmethod
    def kernel_arguments(host: HostStatus) -> str:
        return _APPEND if host.accelerator == "kvm" else f"{_APPEND} {_EMULATED_APPEND}"

    async def create(self, role: str, host: HostStatus, **settings: Any) -> Guest:
        """Create a guest and wait for its boot. Raises LeftOutError if *host* has no room for it."""
        run = self._run
        kernel = {name: full_name(run.project, name) for name in FILES}
        fields: dict[str, Any] = {
            "name": self.new_name(role),
            "memory_bytes": SMALL_MEMORY_BYTES,
            "cpus": 1,
            "pool": LOCAL,
            "disk_bytes": DISK_MIB * MIB,
            "restart": "no",
            "autostart": "never",
            # Otherwise it would join the default network.
            "nics": ({"network": USER_NETWORK},),
            **({} if "image" in settings else kernel | {"append": self.kernel_arguments(host)}),
            **settings,
        }
        await run.require_room(host, fields["memory_bytes"], fields["cpus"])
        await run.require_space(host, fields["pool"])
        guest = Guest(run, fields["name"], host)
        try:
            await run.calls.task("vm.create", at=host.id, **fields)
            await guest.wait_booted()
        except (CheckError, NovaCronError) as exc:
            await guest.delete()
            if isinstance(exc, VmCapacityError):
                raise LeftOutError("room.refused", f"{exc.what}: {exc.why}", exc.remedy) from exc
            raise
        return guest

    @contextlib.asynccontextmanager
    async def temporary(self, role: str, host: HostStatus, **settings: Any) -> AsyncIterator[Guest]:
        guest = await self.create(role, host, **settings)
        try:
            yield guest
        except (CheckError, NovaCronError):
            await guest.delete()
            raise
        await guest.delete()

    async def resident(self, host: HostStatus) -> Guest:
        if host.id not in self._residents:
            self._residents[host.id] = await self.create("resident", host)
        return self._residents[host.id]

    @contextlib.asynccontextmanager
    async def using_resident(self, host: HostStatus) -> AsyncIterator[Guest]:
        """After a failure the guest is replaced, so that no later check inherits the damage."""
        guest = await self.resident(host)
        try:
            yield guest
        except (CheckError, NovaCronError):
            await self.discard_resident(host)
            raise

    async def discard_resident(self, host: HostStatus) -> None:
        if guest := self._residents.pop(host.id, None):
            await guest.delete()

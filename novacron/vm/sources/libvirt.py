"""The driver for libvirt's system instance of QEMU, through ``virsh``."""

from __future__ import annotations

import re
import secrets
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

import trio

from novacron.pacing import stalls
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import (
    VmConflictError,
    VmError,
    VmInvalidError,
    VmNotFoundError,
    VmUnresponsiveError,
)
from novacron.vm.sources import disk_marks, host_networks, qemu_nbd
from novacron.vm.sources.descriptors import blocker_of, read_foreign, with_sizes
from novacron.vm.sources.images import Locator, measure
from novacron.vm.sources.libvirt_domains import UUID, VIRSH, Domain, image_of, is_at, volume_script
from novacron.vm.sources.model import (
    MAX_FIRMWARE_STATE_BYTES,
    MAX_VMS,
    Blocker,
    Firmware,
    Guard,
    Inspection,
    Mark,
    SourceDisk,
    SourceVm,
    Startup,
    State,
    check_holder,
    printable,
)
from novacron.vm.sources.shell import COMMAND_SECONDS, Result, Shell, command

DOMAINS_PER_CALL: Final = 200
MAX_LISTING_BYTES: Final = 64 * MIB
ASK_AGAIN_SECONDS = 10.0
"""A guest that is still booting, or whose screen is asleep, ignores the power button."""
_LISTS: Final = (
    *("--all", "--inactive", "--state-running", "--all --autostart", "--transient"),
    *("--all --with-managed-save", "--all --with-snapshot"),
)
_NOT_FOUND: Final = re.compile("failed to get domain|Domain not found")
_STARTS: Final = """starts() {
  awk '$3 " " $4 == "starting up" { if (open) last = open; open = $1 "T" $2 }
    $3 " " $4 == "shutting down," { if (open && $5 != "reason=failed") last = open; open = "" }
    END { print "last=" last " open=" open }' "/var/log/libvirt/qemu/$name.log" 2>/dev/null ||
    echo "last= open="
}"""
"""Prints, from the VM's log, when its last run began, and when one began that has no end there."""


class _Lists(Record):
    """The UUIDs that each of ``_LISTS`` gives."""

    all: frozenset[str]
    inactive: frozenset[str]
    running: frozenset[str]
    autostart: frozenset[str]
    transient: frozenset[str]
    saved: frozenset[str]
    with_snapshots: frozenset[str]

    def state(self, id: str) -> State:
        if id in self.inactive:
            return "suspended" if id in self.saved else "stopped"
        return "running" if id in self.running else "paused"


class _Activity(Record):
    state: str  # with libvirt's reason, as in "shut off (destroyed)"
    last_start: str  # the time of the last start that succeeded; empty if the log has none

    @property
    def is_off(self) -> bool:
        return self.state.startswith("shut off")


class Libvirt:
    """See ``Driver``."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell

    async def check(self) -> str:
        what = "cannot use libvirt"
        result = await self._shell.run(f"{VIRSH} version --daemon", what=what)
        found = re.search(r"daemon: ([0-9.]{1,20})", self._text(result, what))
        if not found:
            raise self._shell.failure(what, "virsh does not tell libvirt's version")
        await qemu_nbd.check(self._shell)
        return f"libvirt {found[1]}"

    def _text(self, result: Result, what: str) -> str:
        if result.status:
            raise self._error(result, what)
        return result.text

    def _error(self, result: Result, what: str) -> VmError:
        if result.status == 127:
            remedy = "check the source's kind, or install libvirt-clients there"
            return self._shell.failure(what, "virsh is not installed", remedy)
        if "failed to connect to the hypervisor" in result.errors:
            remedy = "start libvirt there, and log in as root or as a member of the group libvirt"
            return self._shell.failure(what, result.why, remedy)
        if _NOT_FOUND.search(result.errors):
            return self._not_found(what)
        return self._shell.failure(what, result.why)

    def _not_found(self, what: str) -> VmError:
        return VmNotFoundError(
            what,
            why=f"{self._shell.host} has no such VM",
            remedy="list the source's VMs",
            missing="vm",
        )

    def _uuid(self, id: str) -> str:
        """Return *id*, which then needs no quoting."""
        if not UUID.fullmatch(id):
            raise self._not_found(f"cannot find VM {printable(id, 60)}")
        return id

    async def _virsh(self, order: str, what: str, input: str = "") -> str:
        return self._text(await self._shell.run(f"{VIRSH} {order}", what=what, input=input), what)

    async def _virsh_each(self, orders: Sequence[str], what: str) -> list[str]:
        """Return the output of each order, empty if it fails. One virsh runs them all."""
        word = secrets.token_hex(16)
        script = f"{VIRSH} {command(''.join(f'{order}; echo {word};' for order in orders))}"
        result = await self._shell.run(script, what=what, limit_bytes=MAX_LISTING_BYTES)
        *outputs, _ = self._text(result, what).split(word)
        # Such an error would make a list look empty.
        if re.search("Failed to list|failed to connect", result.errors):
            raise self._error(result, what)
        if len(outputs) != len(orders):
            raise self._shell.failure(what, "virsh sends an invalid response")
        return [output.strip() for output in outputs]

    async def _lists(self, what: str, *more: str) -> tuple[_Lists, list[str]]:
        """Return the lists, and the outputs of *more* orders."""
        orders = [f"list --uuid {options}" for options in _LISTS]
        outputs = await self._virsh_each([*orders, *more], what)
        lists = [frozenset(output.split()) for output in outputs[: len(orders)]]
        if any(len(one) > MAX_VMS or not all(map(UUID.fullmatch, one)) for one in lists):
            why = f"virsh lists something else than VMs, or more than {MAX_VMS}"
            raise self._shell.failure(what, why)
        return _Lists(*lists), outputs[len(orders) :]

    async def list_vms(self) -> list[SourceVm]:
        what = "cannot list the source's VMs"
        lists, _ = await self._lists(what)
        ids, vms, total = sorted(lists.all), [], 0
        for first in range(0, len(ids), DOMAINS_PER_CALL):
            some = ids[first : first + DOMAINS_PER_CALL]
            texts = await self._virsh_each([f"dumpxml --inactive {id}" for id in some], what)
            if (total := total + sum(map(len, texts))) > MAX_LISTING_BYTES:
                raise self._shell.failure(what, f"their XML exceeds {MAX_LISTING_BYTES // MIB} MiB")
            for id, xml in zip(some, texts, strict=True):
                if xml:  # or it has been deleted since
                    vms.append((await trio.to_thread.run_sync(_describe, id, xml, lists))[0])
        return sorted(await self._with_networks(vms, what), key=lambda vm: (vm.name, vm.id))

    async def _with_networks(self, vms: list[SourceVm], what: str) -> list[SourceVm]:
        if not (names := host_networks.libvirt_networks(vms)):
            return vms
        scripts = [f"{VIRSH} net-dumpxml {command(f'--network={name}')}" for name in names]
        results = await self._shell.run_each(scripts, what=what, limit_bytes=MAX_LISTING_BYTES)
        texts = {name: result.text for name, result in zip(names, results, strict=True)}
        return await trio.to_thread.run_sync(host_networks.with_libvirt_networks, vms, texts)

    async def inspect(self, id: str) -> Inspection:
        what = f"cannot inspect VM {self._uuid(id)}"
        lists, (xml, live) = await self._lists(what, f"dumpxml --inactive {id}", f"dumpxml {id}")
        if id not in lists.all:
            raise self._not_found(what)
        vm, domain = await trio.to_thread.run_sync(_describe, id, xml, lists)
        [vm] = await self._with_networks([vm], what)
        if domain is None or vm.foreign is None:
            return Inspection(vm, "", ())
        try:
            blockers, losses = domain.differences(Domain(live))
            disks, unusable, has_files = await self._look_at_files(
                id, domain, [disk.label for disk in vm.foreign.disks], what
            )
        except VmInvalidError as exc:
            return Inspection(vm._replace(blockers=(*vm.blockers, blocker_of(exc))), "", ())
        vm = vm._replace(
            foreign=with_sizes(vm.foreign, disks),
            disk_bytes=sum(disk.size_bytes for disk in disks),
            blockers=(*vm.blockers, *blockers, *unusable),
            losses=(*vm.losses, *losses),
        )
        return Inspection(vm, domain.without_guard(), disks, *has_files)

    async def _look_at_files(
        self, id: str, domain: Domain, labels: Sequence[str], what: str
    ) -> tuple[tuple[SourceDisk, ...], list[Blocker], list[bool]]:
        """Return the disks, their blockers, and whether the two firmware files can be read."""
        elements = domain.disks
        if not elements.keys() >= set(labels):
            raise self._shell.failure(what, "virsh sends an invalid response")
        scripts = [_is_readable(path) for path in _firmware_paths(id, domain)]
        scripts += [volume_script(elements[label]) for label in labels]
        uefi, tpm, *volumes = await self._shell.run_each(scripts, what=what)
        images, blockers = {}, []
        for label, volume in zip(labels, volumes, strict=True):
            if volume.status:
                why = f"disk {printable(label, 40)} is not found in its pool: {volume.why}"
                blockers.append(Blocker(why, "start or refresh the pool at the source"))
            elif image := image_of(elements[label], volume.output.decode(errors="replace")):
                images[label] = image
        disks, unusable = await measure(self._shell, images)
        return disks, [*blockers, *unusable], [not uefi.status, not tpm.status]

    async def measure_data(self, inspection: Inspection) -> tuple[SourceDisk, ...]:
        return inspection.disks

    async def probe(self, disks: Sequence[SourceDisk]) -> None:
        await qemu_nbd.probe(self._shell, disks)

    def serve(self, sockets: Mapping[Path, SourceDisk]) -> AbstractAsyncContextManager[None]:
        return qemu_nbd.serve(self._shell, sockets)

    async def _domain(self, id: str, what: str) -> Domain:
        # Without its passwords, defining it again would remove them.
        return self._parse(
            await self._virsh(f"dumpxml --inactive --security-info {id}", what), what
        )

    def _parse(self, xml: str, what: str) -> Domain:
        try:
            return Domain(xml)
        except VmInvalidError as exc:
            raise self._shell.failure(what, printable(exc.why)) from exc

    async def guard(self, id: str, holder: str) -> Guard:
        what = f"cannot keep VM {self._uuid(id)} from starting at the source"
        check_holder(holder)
        lists, domain = await self._definition(id, what)
        if id in lists.transient:
            raise VmConflictError(what, why=_TRANSIENT.why, remedy=_TRANSIENT.remedy)
        if domain.holder not in ("", holder):
            raise VmConflictError(
                what,
                why=f"import {domain.holder} already does",
                remedy=f"end that import; if it no longer exists, {_undo_by_hand(id)}",
            )
        if not domain.holder:
            await self._virsh("define /dev/stdin", what, domain.with_guard(holder))
        if id in lists.autostart:
            await self._virsh(f"autostart --disable {id}", what)
        return await self.read_guard(id)

    async def _definition(self, id: str, what: str) -> tuple[_Lists, Domain]:
        lists, [xml] = await self._lists(what, f"dumpxml --inactive --security-info {id}")
        if id not in lists.all:
            raise self._not_found(what)
        return lists, self._parse(xml, what)

    async def read_guard(self, id: str) -> Guard:
        lists, domain = await self._definition(id, f"cannot read the guard of VM {self._uuid(id)}")
        gaps = ["Another definition with the same disks, here or on another host, can still start."]
        if id in lists.with_snapshots:
            gaps.append("Reverting to a snapshot removes the guard, and changes the disks.")
        if id in lists.saved:
            gaps.append("The VM has saved memory, from which libvirt starts it despite the guard.")
        return Guard(
            holder=domain.holder,
            prevents_start=bool(domain.holder) and id not in lists.saved,
            startup=Startup(autostart=id in lists.autostart),
            not_enforced=tuple(gaps),
            undo_by_hand=_undo_by_hand(id) if domain.holder else "",
        )

    async def unguard(self, id: str, holder: str) -> None:
        what = f"cannot let VM {self._uuid(id)} start at the source again"
        check_holder(holder)
        try:
            domain = await self._domain(id, what)
        except VmNotFoundError:
            return
        if domain.holder == holder:
            await self._virsh("define /dev/stdin", what, domain.without_guard())
            if (await self._domain(id, what)).holder == holder:
                raise self._shell.failure(what, "the guard is still there", _undo_by_hand(id))

    async def restore_startup(self, id: str, startup: Startup) -> None:
        what = f"cannot restore the autostart of VM {self._uuid(id)} at the source"
        await self._virsh(f"autostart {'' if startup.autostart else '--disable'} {id}", what)

    async def start(self, id: str) -> None:
        what = f"cannot start VM {self._uuid(id)} at the source"
        result = await qemu_nbd.run_start(
            self._shell, f"{VIRSH} start {id}", what=what, seconds=5 * COMMAND_SECONDS
        )
        if result.status and "already active" not in result.errors:
            raise self._error(result, what)

    async def shut_down(self, id: str, timeout_seconds: float, *, force: bool = False) -> None:
        what = f"cannot shut down VM {self._uuid(id)} at the source"
        with stalls.stopwatch() as watch:
            while True:
                seconds = min(ASK_AGAIN_SECONDS, max(0.1, timeout_seconds - watch.elapsed_seconds))
                if await self._stop(id, "shutdown", seconds, what):
                    return
                if watch.elapsed_seconds >= timeout_seconds:
                    break
        if not (force and await self._stop(id, "destroy", ASK_AGAIN_SECONDS, what)):
            raise VmUnresponsiveError(
                what,
                why=f"it is still running after {timeout_seconds:g} s",
                remedy="shut it down from inside the guest, or allow more time",
            )

    async def _stop(self, id: str, order: str, seconds: float, what: str) -> bool:
        """Give the order, and return whether the VM is off within about *seconds*."""
        # The wait is part of the downtime. Watching QEMU's pid file is quicker than asking virsh.
        script = f"""name=$({VIRSH} domname {id}) || exit
            is_off() {{ state=$({VIRSH} domstate {id}) || exit; [ "$state" = 'shut off' ]; }}
            {VIRSH} {order} {id} >/dev/null || {{ is_off && echo off; exit; }}
            end=$(($(date +%s) + {round(seconds) + 1})) steps=0
            while [ $((steps += 1)) -le {round(seconds * 20)} ] &&
              [ -e "/run/libvirt/qemu/$name.pid" ]; do sleep 0.05; done
            until is_off; do [ "$(date +%s)" -lt $end ] || exit 0; sleep 0.1; done
            echo off"""
        result = await self._shell.run(script, what=what, seconds=seconds + 2 * COMMAND_SECONDS)
        # A paused guest cannot shut down, but can still be powered off.
        if result.status and "domain is not running" in result.errors:
            await trio.sleep(min(seconds, 1.0))
            return False
        return self._text(result, what).strip() == "off"

    def _activity_script(self, id: str) -> str:
        return f"""{_STARTS}
            name=$({VIRSH} domname {id}) || exit
            starts; {VIRSH} domstate --reason {id} || exit; starts"""

    def _activity(self, result: Result, what: str) -> _Activity:
        starts = r"last=(\S{0,40}) open=(\S{0,40})\n"
        found = re.fullmatch(rf"{starts}([a-z ()-]{{1,80}})\n+{starts}", self._text(result, what))
        if not found:
            raise self._shell.failure(what, "virsh sends an invalid response")
        _, open_before, state, last, open_after = found.groups()
        # A run that the host's crash has ended has no end in the log. Neither has a start that the
        # guard is about to refuse, but that one cannot span a moment at which the VM is off.
        has_crashed = state.startswith("shut off") and open_before == open_after != ""
        return _Activity(state, printable(open_after if has_crashed else last))

    async def mark(self, id: str, disks: Sequence[SourceDisk]) -> Mark:
        what = f"cannot record the state of VM {self._uuid(id)} at the source"
        scripts = [self._activity_script(id), disk_marks.script(disks)]
        scripts.append(f"{VIRSH} dumpxml --inactive {id}")
        told, files, xml = await self._shell.run_each(scripts, what=what)
        activity = self._activity(told, what)
        if not activity.is_off or activity.state == "shut off (saved)":
            raise VmConflictError(what, why=f"it is {activity.state}", remedy="shut it down")
        # An overlay that a backup has added since the inspection holds what the guest wrote last.
        defined = self._parse(self._text(xml, what), what).disks
        for disk in disks:
            if not is_at(defined.get(disk.label), Locator.of(disk).layers[0].path):
                why = f"disk {printable(disk.label, 40)} has been replaced since the inspection, as by a snapshot"
                raise VmConflictError(what, why=why, remedy="import it again")
        return Mark(facts={"started": activity.last_start, **disk_marks.facts(disks, files.text)})

    async def changes(self, id: str, mark: Mark) -> str:
        what = f"cannot tell whether VM {self._uuid(id)} has run at the source"
        scripts = [self._activity_script(id), disk_marks.script_for(mark.facts)]
        told, files = await self._shell.run_each(scripts, what=what)
        # The disks of a VM whose definition has been deleted are as good as before.
        if not (told.status and _NOT_FOUND.search(told.errors)):
            activity = self._activity(told, what)
            # No guest code has run in that state, which a refused start passes through too.
            if not activity.is_off and activity.state != "paused (starting up)":
                return "it is running at the source"
            if activity.last_start not in ("", mark.facts.get("started")):
                return "it has run at the source since it was shut down"
        return disk_marks.changes(mark.facts, files.text)

    async def read_firmware(self, id: str) -> Firmware:
        what = f"cannot read the UEFI variables and TPM state of VM {self._uuid(id)}"
        domain = await self._domain(id, what)
        paths = _firmware_paths(id, domain)
        if not any(paths):
            return Firmware()
        # The variables may be on a block device, which is larger than they are.
        readers = ("head", "-c", str(MAX_FIRMWARE_STATE_BYTES // 2)), ("cat",)
        scripts = [
            f"! {_is_readable(path)} || {command(*reader, path)}"
            for reader, path in zip(readers, paths, strict=True)
        ]
        results = await self._shell.run_each(
            scripts, what=what, limit_bytes=MAX_FIRMWARE_STATE_BYTES
        )
        for result in results:
            self._text(result, what)
        variables, tpm_state = (result.output for result in results)
        if variables and (image := domain.uefi_variables) and image.format != "raw":
            disks, blockers = await measure(self._shell, {"nvram": image})
            if blockers:
                raise self._shell.failure(what, *blockers[0])
            variables = await qemu_nbd.read_image(self._shell, disks[0])
        return Firmware(variables, tpm_state)


_TRANSIENT: Final = Blocker(
    "it is transient, so libvirt forgets it when it stops",
    "make it persistent: pass the output of `virsh dumpxml` to `virsh define`",
)
_BY_STATE: Final[Mapping[State, Blocker]] = {
    "paused": Blocker("it is paused, so its guest cannot shut down", "resume it at the source"),
    "suspended": Blocker(
        "it has saved memory, without which its disks are as after a power loss",
        "start it at the source",
    ),
}


def _describe(id: str, xml: str, lists: _Lists) -> tuple[SourceVm, Domain | None]:
    vm = SourceVm(id, id, lists.state(id), None, Startup(autostart=id in lists.autostart))
    try:
        domain = Domain(xml)
    except VmInvalidError as exc:
        return vm._replace(blockers=(blocker_of(exc),)), None
    foreign, unreadable = read_foreign(domain.without_guard())
    blockers = (_BY_STATE.get(vm.state), _TRANSIENT if id in lists.transient else None)
    return vm._replace(
        name=printable(domain.name, 255) or id,
        foreign=foreign,
        tags=domain.tags,
        start_order=domain.start_order,
        losses=("the snapshots, which stay at the source",) if id in lists.with_snapshots else (),
        blockers=(*unreadable, *filter(None, blockers), *domain.blockers()),
        guarded_by=domain.holder,
    ), domain


def _undo_by_hand(id: str) -> str:
    return f"run `virsh edit {id}` at the source, and delete the line that names NovaCron"


def _firmware_paths(id: str, domain: Domain) -> tuple[str, str]:
    variables = domain.uefi_variables
    return variables.path if variables else "", domain.tpm_state(id)


def _is_readable(path: str) -> str:
    is_file = f"{{ {command('test', '-f', path)} || {command('test', '-b', path)}; }}"
    return f"{{ {is_file} && {command('test', '-r', path)}; }}"

"""The driver for one ESXi host. Its scripts need no more than the shell of BusyBox there.

A running VM rewrites its ``.vmx`` when it stops. So a file beside that names the guard's holder at
once, and the guard itself enters the ``.vmx`` as soon as the VM is off.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

import trio

from novacron.pacing import stalls
from novacron.record import Record
from novacron.units import KIB, MIB
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError, VmUnresponsiveError
from novacron.vm.sources import log_marks
from novacron.vm.sources.descriptors import read_foreign, with_sizes
from novacron.vm.sources.esxi import files, serving, vim_cmd
from novacron.vm.sources.esxi.files import Flat, Locator, Vmx, disk_blocker
from novacron.vm.sources.esxi.vim_cmd import Summary
from novacron.vm.sources.host_networks import ESXI_PORT_GROUPS, with_esxi_port_groups
from novacron.vm.sources.model import (
    MAX_DESCRIPTOR_BYTES,
    MAX_VMS,
    Blocker,
    Firmware,
    Guard,
    Inspection,
    Mark,
    SourceDisk,
    SourceVm,
    Startup,
    check_holder,
    printable,
)
from novacron.vm.sources.shell import COMMAND_SECONDS, Result, Shell, command

VMS_PER_CALL: Final = 20
MAX_LISTING_BYTES: Final = 32 * MIB
POLL_SECONDS: Final = 0.2
_AUTOSTART: Final = "vim-cmd hostsvc/autostartmanager/get_autostartseq"
_HOLDER_SUFFIX: Final = ".novacron"
_STARTED: Final = "Transitioned vmx/execState/val to poweredOn"
"""What ``vmware.log`` says of every power-on that has succeeded."""
_NO_TOOLS: Final = Blocker(
    "VMware Tools do not run in its guest, so ESXi cannot shut it down",
    "shut it down from inside the guest first, or install open-vm-tools there",
)


class _Vm(Record):
    id: str
    summary: Summary
    vmx: Vmx | None  # None if it cannot be read
    holder: str


class Esxi:
    """See ``Driver``."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell

    async def check(self) -> str:
        what = "cannot use ESXi"
        version, hostd = await self._shell.run_each(["vmware -v", _AUTOSTART], what=what)
        if not (found := re.search(r"VMware ESXi? [0-9.]{1,20}", version.text)):
            remedy = "check the source's kind, and give an ESXi host, not its vCenter"
            raise self._shell.failure(what, "it is not ESXi", remedy)
        self._text(hostd, what)
        await serving.probe(self._shell, ())
        return found[0]

    def _text(self, result: Result, what: str) -> str:
        if _is_unknown(result):
            raise self._not_found(what)
        if result.status == 127:
            raise self._shell.failure(what, "it is not ESXi", "check the source's kind")
        if result.status:
            raise self._shell.failure(
                what, vim_cmd.fault(result.text + result.errors) or result.why
            )
        return result.text

    async def _run(self, script: str, what: str, seconds: float = COMMAND_SECONDS) -> str:
        return self._text(await self._shell.run(script, what=what, seconds=seconds), what)

    def _not_found(self, what: str) -> VmError:
        why = f"{self._shell.host} has no such VM"
        return VmNotFoundError(what, why=why, remedy="list the source's VMs", missing="vm")

    def _number(self, id: str) -> str:
        """Return *id*, which then needs no quoting."""
        if not re.fullmatch(vim_cmd.ID, id):
            raise self._not_found(f"cannot find VM {printable(id, 60)}")
        return id

    async def _each(self, scripts: Sequence[str], what: str) -> list[Result]:
        return await self._shell.run_each(scripts, what=what, limit_bytes=MAX_LISTING_BYTES)

    async def _vms(self, ids: Sequence[str], what: str, *, is_listing: bool = False) -> list[_Vm]:
        """Return those that exist. In a listing, one that ESXi fails to describe is unreadable."""
        summaries = {}
        results = await self._each([f"vim-cmd vmsvc/get.summary {id}" for id in ids], what)
        for id, result in zip(ids, results, strict=True):
            if _is_unknown(result):
                continue
            summary = None if result.status else vim_cmd.read_summary(result.text)
            if summary is None and not is_listing:
                self._text(result, what)
                raise self._shell.failure(what, "vim-cmd sends an invalid response")
            summaries[id] = summary or Summary("", "stopped", "", has_tools=False)
        paths = [summary.vmx_path for summary in summaries.values()]
        scripts = [_head(path, MAX_DESCRIPTOR_BYTES + 1) for path in paths]
        scripts += [_head(path and path + _HOLDER_SUFFIX, KIB) for path in paths]
        results, vms = await self._each(scripts, what) if paths else [], []
        for (id, summary), read, holder in zip(
            summaries.items(), results, results[len(paths) :], strict=False
        ):
            vmx = None if read.status else Vmx(summary.vmx_path, read.output)
            vms.append(_Vm(id, summary, vmx, (vmx and vmx.holder) or printable(holder.text, 64)))
        return vms

    async def _vm(self, id: str, what: str) -> tuple[_Vm, Vmx]:
        if not (vms := await self._vms([id], what)):
            raise self._not_found(what)
        if (vmx := vms[0].vmx) is None:
            raise self._shell.failure(what, _UNREADABLE.why, _UNREADABLE.remedy)
        return vms[0], vmx

    async def _startup(self, id: str, what: str) -> Startup:
        return vim_cmd.read_autostart(await self._run(_AUTOSTART, what)).get(id, Startup())

    async def list_vms(self) -> list[SourceVm]:
        what = "cannot list the source's VMs"
        listed, autostart = await self._each(["vim-cmd vmsvc/getallvms 2>&1", _AUTOSTART], what)
        ids = vim_cmd.listed_ids(self._text(listed, what))
        if len(ids) > MAX_VMS:
            raise self._shell.failure(what, f"it has more than {MAX_VMS} VMs")
        startups, vms = vim_cmd.read_autostart(self._text(autostart, what)), []
        for first in range(0, len(ids), VMS_PER_CALL):
            for vm in await self._vms(ids[first : first + VMS_PER_CALL], what, is_listing=True):
                inspection = await self._inspect(vm, startups.get(vm.id, Startup()), what)
                vms.append(inspection.vm)
        return sorted(await self._with_vlans(vms, what), key=lambda vm: (vm.name, vm.id))

    async def _with_vlans(self, vms: list[SourceVm], what: str) -> list[SourceVm]:
        if not any(nic.network for vm in vms if vm.foreign for nic in vm.foreign.nics):
            return vms
        [groups] = await self._each([ESXI_PORT_GROUPS], what)
        return with_esxi_port_groups(vms, groups.text)

    async def inspect(self, id: str) -> Inspection:
        what = f"cannot inspect VM {self._number(id)}"
        if not (vms := await self._vms([id], what)):
            raise self._not_found(what)
        inspection = await self._inspect(vms[0], await self._startup(id, what), what)
        [vm] = await self._with_vlans([inspection.vm], what)
        return inspection._replace(vm=vm)

    async def measure_data(self, inspection: Inspection) -> tuple[SourceDisk, ...]:
        is_running = inspection.vm.state == "running"
        disks = [
            await serving.with_data_measured(self._shell, disk, is_running=is_running)
            for disk in inspection.disks
        ]
        return tuple(disks)

    async def _inspect(self, found: _Vm, startup: Startup, what: str) -> Inspection:
        vm = await trio.to_thread.run_sync(_describe, found, startup)
        if found.vmx is None or vm.foreign is None:
            return Inspection(vm, "", ())
        labels = [disk.label for disk in vm.foreign.disks]
        disks, blockers = await self._measure(found.vmx.disks(labels), what)
        vm = vm._replace(
            foreign=with_sizes(vm.foreign, disks),
            disk_bytes=sum(disk.size_bytes for disk in disks),
            blockers=(*vm.blockers, *blockers),
        )
        return Inspection(vm, found.vmx.without_guard, disks)

    async def _measure(
        self, descriptors: Mapping[str, str | Blocker], what: str
    ) -> tuple[tuple[SourceDisk, ...], list[Blocker]]:
        paths = {label: one for label, one in descriptors.items() if isinstance(one, str)}
        blockers = [one for one in descriptors.values() if isinstance(one, Blocker)]
        flats, disks = dict[str, Flat](), []
        results = await self._each([_head(path, 64 * KIB) for path in paths.values()], what)
        for (label, path), result in zip(paths.items(), results, strict=True):
            if result.status:
                blockers.append(_unreadable_disk(label, result))
            elif isinstance(flat := files.read_descriptor(label, path, result.output), Flat):
                flats[label] = flat
            else:
                blockers.append(flat)
        scripts = [command("stat", "-L", "-c", "%s %b", flat.path) for flat in flats.values()]
        for (label, flat), result in zip(
            flats.items(), await self._each(scripts, what), strict=True
        ):
            if not (sizes := re.fullmatch(r"([0-9]{1,19}) ([0-9]{1,19})\n", result.text)):
                blockers.append(_unreadable_disk(label, result))
            elif int(sizes[1]) != flat.size_bytes:
                why = f"has {sizes[1]} bytes, but its descriptor says {flat.size_bytes}"
                blockers.append(disk_blocker(label, why, "check it with `vmkfstools -x check`"))
            else:
                disk = SourceDisk(
                    label=label,
                    size_bytes=flat.size_bytes,
                    locator=Locator(descriptor=paths[label], flat=flat.path).model_dump_json(),
                    allocated_bytes=min(flat.size_bytes, int(sizes[2]) * 512),
                )
                disks.append(disk)
        return tuple(disks), blockers

    async def probe(self, disks: Sequence[SourceDisk]) -> None:
        await serving.probe(self._shell, disks)

    def serve(self, sockets: Mapping[Path, SourceDisk]) -> AbstractAsyncContextManager[None]:
        return serving.serve(self._shell, sockets)

    async def read_firmware(self, id: str) -> Firmware:
        """VMware keeps UEFI variables in a format of its own, and encrypts the TPM's state."""
        return Firmware()

    async def guard(self, id: str, holder: str) -> Guard:
        what = f"cannot keep VM {self._number(id)} from starting at the source"
        check_holder(holder)
        vm, vmx = await self._vm(id, what)
        if not vm.holder:
            # With -C, only one of two imports creates the file.
            file = command(vmx.path + _HOLDER_SUFFIX)
            await self._run(f"set -C; echo {holder} > {file} || [ -s {file} ]", what)
            vm, vmx = await self._vm(id, what)
        if vm.holder != holder:
            raise VmConflictError(
                what,
                why=f"import {vm.holder} already does",
                remedy=f"end that import; if it no longer exists, {_undo_by_hand(id, vmx)}",
            )
        if (startup := await self._startup(id, what)).autostart:
            await self._set_startup(id, startup.model_copy(update={"autostart": False}), what)
        await self._complete_guard(vm, vmx, what)
        return await self.read_guard(id)

    async def _complete_guard(self, vm: _Vm, vmx: Vmx, what: str) -> None:
        if vm.summary.state != "stopped" or not vm.holder or vmx.holder:
            return
        check_holder(vm.holder)
        if lines := vmx.guard_lines(vm.holder):
            path = command(vmx.path)
            end_line = f'[ -z "$(tail -c 1 {path})" ] || echo'
            write = command("printf", r"%s\n", *lines)
            append = f"{{ {end_line}; {write}; }} >> {path}"
            await self._run(f"{append} && vim-cmd vmsvc/reload {vm.id}", what)

    async def read_guard(self, id: str) -> Guard:
        what = f"cannot read the guard of VM {self._number(id)}"
        vm, vmx = await self._vm(id, what)
        host = vim_cmd.fields(await self._run("vim-cmd hostsvc/hostsummary", what))
        gaps = ["Another VM that has the same disks can still start."]
        if not vmx.holder and not vmx.guard_lines(vm.holder):
            gaps.append("The VM's controllers have no room for the guard, so it can still start.")
        elif vm.holder and not vmx.holder:
            gaps.append("ESXi takes the guard only once the VM is off.")
        if (vcenter := host.get("managementServerIp", "<unset>")) != "<unset>":
            gaps.append(
                f"vCenter {printable(vcenter, 60)} manages this host. Its HA, DRS and scheduled "
                "tasks cannot be turned off over SSH: turn them off for this VM there."
            )
        return Guard(
            holder=vm.holder,
            prevents_start=bool(vmx.holder),
            startup=await self._startup(id, what),
            not_enforced=tuple(gaps),
            undo_by_hand=_undo_by_hand(id, vmx) if vm.holder else "",
        )

    async def unguard(self, id: str, holder: str) -> None:
        what = f"cannot let VM {self._number(id)} start at the source again"
        check_holder(holder)
        try:
            vm, vmx = await self._vm(id, what)
        except VmNotFoundError:
            return
        if vm.holder != holder:
            return
        # The holder's file goes last, so that a repetition completes an interrupted call.
        steps = [command("sed", "-i", rf"/^{vmx.guard_device}\./d", vmx.path)] * bool(vmx.holder)
        steps += [f"vim-cmd vmsvc/reload {id}"] * (vm.summary.state == "stopped")
        steps += [command("rm", "-f", vmx.path + _HOLDER_SUFFIX)]
        await self._run(" && ".join(steps), what)

    async def _set_startup(self, id: str, startup: Startup, what: str) -> None:
        startups = vim_cmd.read_autostart(await self._run(_AUTOSTART, what))
        others = [one for other, one in startups.items() if other != id]
        # Without the dashes, -1 would be an option.
        words = "vim-cmd", "hostsvc/autostartmanager/update_autostartentry", "--", id
        await self._run(command(*words, *vim_cmd.autostart_arguments(startup, others)), what)

    async def restore_startup(self, id: str, startup: Startup) -> None:
        what = f"cannot restore the autostart of VM {self._number(id)} at the source"
        if (await self._startup(id, what)).autostart != startup.autostart:
            await self._set_startup(id, startup, what)

    async def start(self, id: str) -> None:
        what = f"cannot start VM {self._number(id)} at the source"
        if self._power(await self._shell.run(_get_state(id), what=what), what) != "Powered on":
            await self._run(f"vim-cmd vmsvc/power.on {id}", what, 5 * COMMAND_SECONDS)

    def _power(self, result: Result, what: str) -> str:
        state = self._text(result, what).strip().rpartition("\n")[2]
        if state not in ("Powered on", "Powered off", "Suspended"):
            raise self._shell.failure(what, "vim-cmd sends an invalid response")
        return state

    async def shut_down(self, id: str, timeout_seconds: float, *, force: bool = False) -> None:
        what = f"cannot shut down VM {self._number(id)} at the source"
        is_asked, why = False, f"it is still running after {timeout_seconds:g} s"
        with stalls.stopwatch() as watch:
            while not (is_off := await self._is_off(id, what)):
                if is_asked and watch.elapsed_seconds >= timeout_seconds:
                    break
                if not is_asked:
                    # That fails until VMware Tools have started, as in a guest that still boots.
                    result = await self._shell.run(f"vim-cmd vmsvc/power.shutdown {id}", what=what)
                    is_asked = not result.status
                    if not is_asked and watch.elapsed_seconds >= timeout_seconds:
                        why = vim_cmd.fault(result.text + result.errors)
                        break
                await trio.sleep(POLL_SECONDS if is_asked else 5 * POLL_SECONDS)
        if not is_off and force:
            await self._shell.run(f"vim-cmd vmsvc/power.off {id}", what=what)
        if not is_off and not await self._is_off(id, what):
            remedy = "shut it down from inside the guest, or allow more time"
            raise VmUnresponsiveError(what, why=why, remedy=remedy)
        await self._complete_guard(*await self._vm(id, what), what)

    async def _is_off(self, id: str, what: str) -> bool:
        return self._power(await self._shell.run(_get_state(id), what=what), what) == "Powered off"

    async def mark(self, id: str, disks: Sequence[SourceDisk]) -> Mark:
        what = f"cannot record the state of VM {self._number(id)} at the source"
        vm, vmx = await self._vm(id, what)
        locators = [Locator.of(disk) for disk in disks]
        # A snapshot since the inspection would hold what the guest wrote last.
        if {*vmx.disks([disk.label for disk in disks]).values()} != {
            one.descriptor for one in locators
        }:
            why = "its disks are no longer those that were inspected, as after a VMware snapshot"
            raise VmConflictError(what, why=why, remedy="import it again")
        facts = {"vmx": vmx.path}
        facts |= {f"flat {one.flat}": "" for one in locators}
        facts |= {f"descriptor {one.descriptor}": "" for one in locators}
        power, starts, states = await self._observe(id, facts, what)
        if vm.summary.state != "stopped" or self._power(power, what) != "Powered off":
            raise VmConflictError(what, why="it is not powered off", remedy="shut it down")
        return Mark(facts={**facts, **states, "starts": log_marks.fact(starts)})

    async def changes(self, id: str, mark: Mark) -> str:
        what = f"cannot tell whether VM {self._number(id)} has run at the source"
        power, starts, states = await self._observe(id, mark.facts, what)
        # A VM that is no longer registered here may run on another host, which its files show.
        if not _is_unknown(power) and self._power(power, what) != "Powered off":
            return "it is running at the source"
        if log_marks.has_new(mark.facts["starts"], starts):
            return "it has run at the source since it was shut down"
        for key, state in states.items():
            if state != mark.facts[key]:
                return f"{printable(key.partition(' ')[2])} has been written to at the source"
        return ""

    async def _observe(
        self, id: str, facts: Mapping[str, str], what: str
    ) -> tuple[Result, list[str], dict[str, str]]:
        """Return the VM's power state, its logged starts, and the state of each file in *facts*."""
        scripts = {}
        for key in facts:
            kind, _, path = key.partition(" ")
            if kind == "flat":
                scripts[key] = command("stat", "-L", "-c", "%s %y", path)
            elif kind == "descriptor":  # ESXi changes the content ID at the first write.
                scripts[key] = command("sed", "-n", "/^CID=/p", path)
        logs = command(files.beside(facts["vmx"], "vmware")) + "*.log"
        power, starts, *results = await self._shell.run_each(
            [_get_state(id), f"grep -h {command(_STARTED)} {logs}", *scripts.values()], what=what
        )
        states = (printable(self._text(result, what)) for result in results)
        return power, starts.text.splitlines(), dict(zip(scripts, states, strict=True))


_UNREADABLE: Final = Blocker("its .vmx file cannot be read", "check that its datastore is mounted")


def _is_unknown(result: Result) -> bool:
    return bool(result.status) and vim_cmd.NOT_FOUND in result.text + result.errors


def _get_state(id: str) -> str:
    return f"vim-cmd vmsvc/power.getstate {id}"


def _head(path: str, limit_bytes: int) -> str:
    """Return a script that prints the start of a file, and fails if *path* names none."""
    if not path.startswith("/") or "\0" in path:
        return "false"
    return command("head", "-c", str(limit_bytes), path)


def _unreadable_disk(label: str, result: Result) -> Blocker:
    return disk_blocker(label, f"cannot be read: {result.why}", _UNREADABLE.remedy)


def _describe(vm: _Vm, startup: Startup) -> SourceVm:
    summary = vm.summary
    foreign, blockers = read_foreign(vm.vmx.without_guard) if vm.vmx else (None, (_UNREADABLE,))
    if summary.state == "suspended":
        why = "it is suspended, and without its memory its disks are as after a power loss"
        blockers += (Blocker(why, "power it on at the source"),)
    if summary.state == "running" and not summary.has_tools:
        blockers += (_NO_TOOLS,)
    return SourceVm(
        id=vm.id,
        name=summary.name or vm.id,
        state=summary.state,
        foreign=foreign,
        startup=startup,
        start_order=vim_cmd.start_order(startup),
        blockers=blockers,
        guarded_by=vm.holder,
    )


def _undo_by_hand(id: str, vmx: Vmx) -> str:
    path = printable(vmx.path)
    return (
        f"delete {path}{_HOLDER_SUFFIX} at the source, and remove the VM's disk "
        f"moving-to-novacron-*.vmdk from {path} before `vim-cmd vmsvc/reload {id}`"
    )

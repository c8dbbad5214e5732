"""The driver for one node of Proxmox VE, through its commands and the files in ``/etc/pve``.

Each of those commands takes about a second to start. So what is polled, or adds to the downtime,
reads files instead.
"""

from __future__ import annotations

import contextlib
import json
import math
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, TypeVar

import trio

from novacron.pacing import stalls
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError, VmUnresponsiveError
from novacron.vm.sources import disk_marks, host_networks, log_marks, proxmox_files, qemu_nbd
from novacron.vm.sources.descriptors import read_foreign, with_sizes
from novacron.vm.sources.errors import SourceError
from novacron.vm.sources.images import Image, Locator, measure
from novacron.vm.sources.model import (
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
from novacron.vm.sources.proxmox_files import GUARD_TAG, LOCK, Configuration
from novacron.vm.sources.shell import COMMAND_SECONDS, Result, Shell, command

T = TypeVar("T")

MAX_LISTING_BYTES: Final = 64 * MIB
POLL_SECONDS: Final = 0.5
_ID: Final = "[1-9][0-9]{0,8}"
_GUEST_FILE: Final = re.compile(rf"nodes/([\w.-]{{1,64}})/(qemu-server|lxc)/({_ID})\.conf:(.*)")
_VOLUME: Final = re.compile(r"[A-Za-z][\w.-]*:.+")
_SAME_ON_ALL_NODES: Final = ("/dev/disk/by-id/", "/dev/mapper/", "/mnt/pve/")
_THIS_NODE: Final = "readlink /etc/pve/local"
_HA: Final = "[ ! -e /etc/pve/ha/resources.cfg ] || cat /etc/pve/ha/resources.cfg"
_ACTIVATE: Final = "PVE::Storage::activate_volumes(PVE::Storage::config(), [@ARGV])"
"""No command does this. It is what Proxmox calls before a start, for every kind of storage."""


class _Guest(Record):
    id: str
    node: str
    is_local: bool
    is_container: bool
    config: Configuration
    ha: str

    @property
    def name(self) -> str:
        key = "hostname" if self.is_container else "name"
        return printable(self.config.settings.get(key, ""), 255)

    @property
    def startup(self) -> Startup:
        return Startup(autostart=self.config.autostart, ha=self.ha)


class Proxmox:
    """See ``Driver``."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell

    async def check(self) -> str:
        what = "cannot use Proxmox VE"
        version, user = await self._shell.run_each(["pveversion", "id -u"], what=what)
        if user.text.strip() != "0":
            raise self._shell.failure(what, "its commands need root", "add the source as root@HOST")
        if not (found := re.search(r"pve-manager/([0-9.-]{1,20})", self._text(version, what))):
            raise self._shell.failure(what, "pveversion does not tell the version")
        await qemu_nbd.check(self._shell)
        return f"Proxmox VE {found[1]}"

    def _text(self, result: Result, what: str) -> str:
        if result.status == 127:
            raise self._shell.failure(what, "it is not Proxmox VE", "check the source's kind")
        if result.status:
            raise self._shell.failure(what, result.why)
        return result.text

    async def _run(self, what: str, *words: str, seconds: float = COMMAND_SECONDS) -> None:
        self._text(await self._shell.run(command(*words), what=what, seconds=seconds), what)

    def _not_found(self, what: str) -> VmError:
        why = f"{self._shell.host} has no such VM"
        return VmNotFoundError(what, why=why, remedy="list the source's VMs", missing="vm")

    def _number(self, id: str) -> str:
        """Return *id*, which then needs no quoting."""
        if not re.fullmatch(_ID, id):
            raise self._not_found(f"cannot find VM {printable(id, 60)}")
        return id

    async def _guests(
        self, pattern: str, what: str, *more: str, naming: Sequence[str] = ()
    ) -> tuple[list[_Guest], list[Result]]:
        """Return the cluster's guests whose ids match, and the results of *more* scripts.

        With *naming*, each has only its name, its sections' titles, and the lines with such a text.
        """
        texts = [word for text in naming for word in ("-e", text)]
        lines = command("-F", "-e", "[", "-e", "name: ", *texts) if naming else "''"
        # While pve-cluster restarts, its files are missing, which must not pass for a deleted VM.
        files = f"""cd /etc/pve && set -- || exit
            for file in nodes/*/qemu-server/{pattern}.conf nodes/*/lxc/{pattern}.conf; do
              [ ! -f "$file" ] || set -- "$@" "$file"
            done
            [ -L local ] || {{ echo '/etc/pve is not mounted' >&2; exit 1; }}
            grep -a {lines} /dev/null "$@" || [ $? = 1 ]"""
        node, ha, listed, *results = await self._shell.run_each(
            [_THIS_NODE, _HA, files, *more], what=what, limit_bytes=MAX_LISTING_BYTES
        )
        if node.status:
            remedy = "check the source's kind, and that pve-cluster runs there"
            raise self._shell.failure(what, "/etc/pve is not mounted", remedy)
        outputs = node.text, self._text(ha, what), self._text(listed, what)
        guests = await trio.to_thread.run_sync(_read_guests, *outputs)
        if len(guests) > MAX_VMS:
            raise self._shell.failure(what, f"it has more than {MAX_VMS} guests")
        return guests, results

    async def _guest(self, id: str, what: str, *more: str) -> tuple[_Guest, list[Result]]:
        """Return a VM of this node, which is the only one whose disks and state it can vouch for."""
        guests, results = await self._guests(id, what, *more)
        if not guests:
            raise self._not_found(what)
        if blocker := _out_of_reach(guests[0]):
            raise VmConflictError(what, why=blocker.why, remedy=blocker.remedy)
        return guests[0], results

    def _states(self, result: Result, what: str) -> dict[str, State]:
        try:
            return {
                str(one["vmid"]): _state(one.get("qmpstatus") or one["status"])
                for one in json.loads(self._text(result, what))
            }
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
            raise self._shell.failure(what, "pvesh sends an invalid response") from None

    async def list_vms(self) -> list[SourceVm]:
        what = "cannot list the source's VMs"
        # The cluster's view lags by some seconds, so this node is asked about its own VMs.
        guests, (everywhere, here, sdn) = await self._guests(
            "*",
            what,
            "pvesh get /cluster/resources --type vm --output-format json",
            "pvesh get /nodes/localhost/qemu --full 1 --output-format json",
            host_networks.PROXMOX_SDN,
        )
        states = self._states(everywhere, what) | self._states(here, what)
        users = await trio.to_thread.run_sync(_users_of_volumes, guests)
        vms = [
            await trio.to_thread.run_sync(_describe, guest, states.get(guest.id, "stopped"), users)
            for guest in guests
        ]
        vms = host_networks.with_proxmox_vnets(vms, sdn.text)
        return sorted(vms, key=lambda vm: (vm.name, vm.id))

    async def inspect(self, id: str) -> Inspection:
        what = f"cannot inspect VM {self._number(id)}"
        guests, [status, sdn] = await self._guests(
            id, what, f"qm status {id} --verbose", host_networks.PROXMOX_SDN
        )
        if not guests:
            raise self._not_found(what)
        guest, config = guests[0], guests[0].config
        if _out_of_reach(guest):
            listed = next((vm for vm in await self.list_vms() if vm.id == id), None)
            return Inspection(listed or _describe(guest, "stopped", {}), "", ())
        told = dict(re.findall(r"(?m)^(qmpstatus|status): (.*)", self._text(status, what)))
        state = _state(told.get("qmpstatus") or told.get("status", ""))
        volumes = [*config.attached_volumes().values()]
        others = (await self._guests("*", what, naming=volumes))[0] if volumes else []
        users = await trio.to_thread.run_sync(_users_of_volumes, others)
        vm = await trio.to_thread.run_sync(_describe, guest, state, users)
        [vm] = host_networks.with_proxmox_vnets([vm], sdn.text)
        if vm.foreign is None:
            return Inspection(vm, "", ())
        labels, firmware = [disk.label for disk in vm.foreign.disks], config.firmware_drives()
        found, blockers = await self._measure(config, [*labels, *firmware], what)
        disks = tuple(disk for disk in found if disk.label in labels)
        vm = vm._replace(
            foreign=with_sizes(vm.foreign, disks),
            disk_bytes=sum(disk.size_bytes for disk in disks),
            blockers=(*vm.blockers, *blockers),
        )
        has_firmware = "efidisk0" in firmware, "tpmstate0" in firmware
        return Inspection(vm, config.without_guard(), disks, *has_firmware)

    async def _measure(
        self, config: Configuration, keys: Sequence[str], what: str
    ) -> tuple[tuple[SourceDisk, ...], tuple[Blocker, ...]]:
        volumes = [config.volume(key) for key in keys]
        # What is no volume of a storage is the path of a device that is passed through.
        scripts = [
            command("pvesm", "path", one)
            if _VOLUME.fullmatch(one)
            else command("printf", "%s", one)
            for one in volumes
        ]
        results = await self._shell.run_each(scripts, what=what, seconds=2 * COMMAND_SECONDS)
        images, blockers = {}, []
        for key, volume, result in zip(keys, volumes, results, strict=True):
            if result.status:
                why = f"disk {printable(key, 40)} is not found in its storage: {result.why}"
                blockers.append(Blocker(why, "enable the storage at the source"))
            else:
                path = result.text.removesuffix("\n")
                images[key] = Image(path, config.format(key), before=_activation(volume, path))
        disks, unusable = await measure(self._shell, images)
        return disks, (*blockers, *unusable)

    async def measure_data(self, inspection: Inspection) -> tuple[SourceDisk, ...]:
        return inspection.disks

    async def probe(self, disks: Sequence[SourceDisk]) -> None:
        await qemu_nbd.probe(self._shell, disks)

    @contextlib.asynccontextmanager
    async def serve(self, sockets: Mapping[Path, SourceDisk]) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:

            async def start() -> None:
                await stack.enter_async_context(qemu_nbd.serve(self._shell, sockets))

            await _despite_cleanup(start)
            yield

    async def read_firmware(self, id: str) -> Firmware:
        what = f"cannot read the UEFI variables and TPM state of VM {self._number(id)}"
        config = (await self._guest(id, what))[0].config
        if not (keys := config.firmware_drives()):
            return Firmware()

        async def read() -> dict[str, bytes]:
            disks, blockers = await self._measure(config, keys, what)
            if blockers:
                raise self._shell.failure(what, blockers[0].why, blockers[0].remedy)
            return {disk.label: await qemu_nbd.read_image(self._shell, disk) for disk in disks}

        contents = await _despite_cleanup(read)
        return Firmware(
            proxmox_files.uefi_variables(contents.get("efidisk0", b"")),
            proxmox_files.tpm_state(contents.get("tpmstate0", b"")),
        )

    async def guard(self, id: str, holder: str) -> Guard:
        what = f"cannot keep VM {self._number(id)} from starting at the source"
        check_holder(holder)
        guest, _ = await self._guest(id, what)
        config = guest.config
        # Proxmox may write tags in lower case.
        if config.holder.lower() not in ("", holder.lower()):
            raise VmConflictError(
                what,
                why=f"import {config.holder} already does",
                remedy=f"end that import; if it no longer exists, {_undo_by_hand(id, config)}",
            )
        if blocker := _lock_blocker(guest):
            raise VmConflictError(what, why=blocker.why, remedy=blocker.remedy)
        if not config.is_guarded or config.autostart:
            tags = ";".join((*config.tags, GUARD_TAG + holder))
            # Without --skiplock this fails if anybody else has locked the VM meanwhile.
            changes = ["--skiplock=1"] if config.is_guarded else [f"--lock={LOCK}"]
            changes += ["--onboot=0"] if config.autostart else []
            await self._run(what, "qm", "set", id, f"--tags={tags}", *changes)
        if guest.ha:
            # Unlike `stopped`, this neither stops the VM nor routes its shutdown through HA.
            await self._run(what, "ha-manager", "set", f"vm:{id}", "--state=ignored")
        return await self.read_guard(id)

    async def read_guard(self, id: str) -> Guard:
        guest, _ = await self._guest(id, f"cannot read the guard of VM {self._number(id)}")
        return Guard(
            holder=guest.config.holder,
            prevents_start=guest.config.is_guarded,
            startup=guest.startup,
            not_enforced=("Root can still start the VM, with `qm unlock` or `--skiplock`.",),
            undo_by_hand=_undo_by_hand(id, guest.config) if guest.config.holder else "",
        )

    async def unguard(self, id: str, holder: str) -> None:
        what = f"cannot let VM {self._number(id)} start at the source again"
        check_holder(holder)
        guests, _ = await self._guests(id, what)
        if not guests or guests[0].config.holder.lower() != holder.lower():
            return
        config = guests[0].config
        if not guests[0].is_local:
            return  # It cannot have left this node with the lock.
        if config.is_guarded:
            await self._run(what, "qm", "unlock", id)
        tags = f"--tags={';'.join(config.tags)}" if config.tags else "--delete=tags"
        await self._run(what, "qm", "set", id, "--skiplock=1", tags)

    async def restore_startup(self, id: str, startup: Startup) -> None:
        what = f"cannot restore the autostart and HA of VM {self._number(id)} at the source"
        guest, _ = await self._guest(id, what)
        if guest.config.autostart != startup.autostart:
            await self._run(what, "qm", "set", id, f"--onboot={startup.autostart:d}")
        if guest.ha != startup.ha:
            state = f"--state={startup.ha or 'ignored'}"
            result = await self._shell.run(
                command("ha-manager", "set", f"vm:{id}", state), what=what
            )
            # Its operator may have removed it from HA since, which must not prevent its start.
            if "no such resource" not in result.errors:
                self._text(result, what)

    async def start(self, id: str) -> None:
        what = f"cannot start VM {self._number(id)} at the source"
        if await self._is_running(id, what):
            return
        script, seconds = f"qm start {id}", 5 * COMMAND_SECONDS
        result = await qemu_nbd.run_start(self._shell, script, what=what, seconds=seconds)
        if "already running" not in result.errors:
            self._text(result, what)
        # Under HA, qm only makes a request.
        if not await self._wait_until(id, what, seconds, running=True):
            why = f"it is not running after {seconds:g} s"
            raise self._shell.failure(what, why, "see `ha-manager status` there")

    async def shut_down(self, id: str, timeout_seconds: float, *, force: bool = False) -> None:
        what = f"cannot shut down VM {self._number(id)} at the source"
        guest, [running] = await self._guest(id, what, _running(id))
        if running.status:
            return
        words = ["qm", "shutdown", id, f"--timeout={max(1, math.ceil(timeout_seconds))}"]
        words += ["--skiplock=1"] * guest.config.is_guarded + ["--forceStop=1"] * force
        seconds = timeout_seconds + 2 * COMMAND_SECONDS
        result = await self._shell.run(command(*words), what=what, seconds=seconds)
        if await self._wait_until(id, what, seconds if guest.ha else 0, running=False):
            return
        if not re.search("powerdown failed|is paused", result.errors):
            self._text(result, what)
        raise VmUnresponsiveError(
            what,
            why=f"it is still running after {timeout_seconds:g} s",
            remedy="shut it down from inside the guest, or allow more time",
        )

    async def _is_running(self, id: str, what: str) -> bool:
        return not (await self._guest(id, what, _running(id)))[1][0].status

    async def _wait_until(self, id: str, what: str, seconds: float, *, running: bool) -> bool:
        with stalls.stopwatch() as watch:
            while await self._is_running(id, what) != running:
                if watch.elapsed_seconds >= seconds:
                    return False
                await trio.sleep(POLL_SECONDS)
        return True

    async def mark(self, id: str, disks: Sequence[SourceDisk]) -> Mark:
        what = f"cannot record the state of VM {self._number(id)} at the source"
        locators = [Locator.of(disk) for disk in disks]
        # A volume that is not active shows nothing to compare with.
        states = "\n".join((*(one.preparation() for one in locators), disk_marks.script(disks)))
        scripts = _tasks(id), _running(id), states
        guest, (log, running, files) = await self._guest(id, what, *scripts)
        if not running.status or guest.config.is_suspended:
            why = "it is suspended" if running.status else "it is running"
            raise VmConflictError(what, why=why, remedy="shut it down")
        for disk, locator in zip(disks, locators, strict=True):
            if not locator.before.startswith(_naming(guest.config.volume(disk.label))):
                why = f"disk {printable(disk.label, 40)} has been replaced since the inspection"
                raise VmConflictError(what, why=why, remedy="import it again")
        tasks = log_marks.fact(task.upid for task in proxmox_files.writing_tasks(log.text, id))
        return Mark(facts={"tasks": tasks, **disk_marks.facts(disks, files.text)})

    async def changes(self, id: str, mark: Mark) -> str:
        what = f"cannot tell whether VM {self._number(id)} has run at the source"
        scripts = _running(id), _tasks(id), disk_marks.script_for(mark.facts)
        guests, (running, log, files) = await self._guests(id, what, *scripts)
        if not running.status:
            return "it is running at the source"
        if not guests:
            return "it has been deleted at the source"  # with its disks, whose names are reused
        if not guests[0].is_local:
            return f"it has moved to node {guests[0].node} of the source's cluster"
        tasks = (one.upid for one in proxmox_files.writing_tasks(log.text, id) if one.has_succeeded)
        if log_marks.has_new(mark.facts.get("tasks", ""), tasks):
            return "it has run at the source since it was shut down, or its disks were replaced"
        return disk_marks.changes(mark.facts, files.text)


async def _despite_cleanup(open_volumes: Callable[[], Awaitable[T]]) -> T:
    """Proxmox deactivates a VM's volumes a moment after its shutdown, and so may undo an activation."""
    with contextlib.suppress(SourceError):
        return await open_volumes()
    return await open_volumes()


def _naming(volume: str) -> str:
    """Return the line with which a disk's locator tells which volume it is."""
    return f"volume={command(volume)}\n"


def _activation(volume: str, path: str) -> str:
    if not (_VOLUME.fullmatch(volume) and path.startswith("/")):
        return _naming(volume)
    activate = command("perl", "-MPVE::Storage", "-e", _ACTIVATE, "--")
    return f'{_naming(volume)}{command("test", "-e", path)} || {activate} "$volume"'


def _running(id: str) -> str:
    """Return a script that succeeds if the VM has a QEMU process. Proxmox checks that the same way."""
    pid_file = f"/run/qemu-server/{id}.pid"
    return f'grep -qaF {pid_file} "/proc/$(cat {pid_file})/cmdline"'


def _tasks(id: str) -> str:
    # In this order, a task that moves to the next file meanwhile is seen there.
    return f"cd /var/log/pve/tasks && grep -ahF :{id}: active index index.1"


def _read_guests(node: str, ha: str, listed: str) -> list[_Guest]:
    files: dict[tuple[str, ...], list[str]] = {}
    for found in filter(None, map(_GUEST_FILE.fullmatch, listed.split("\n"))):
        files.setdefault(found.groups()[:3], []).append(found[4] + "\n")
    local, states = node.strip().rpartition("/")[2], proxmox_files.ha_states(ha)
    return [
        _Guest(
            id, at, at == local, kind == "lxc", Configuration("".join(lines)), states.get(id, "")
        )
        for (at, kind, id), lines in files.items()
    ]


def _state(status: str) -> State:
    if status in ("stopped", "unknown"):
        return "stopped"
    return "running" if status == "running" else "paused"


def _identity(guest: _Guest, volume: str) -> str:
    """Return what is equal for the same disk. Most paths mean another device on each node."""
    is_of_node = volume.startswith("/") and not volume.startswith(_SAME_ON_ALL_NODES)
    return f"{guest.node} {volume}" if is_of_node else volume


def _users_of_volumes(guests: Sequence[_Guest]) -> dict[str, list[_Guest]]:
    users = defaultdict(list)
    for guest in guests:
        for volume in guest.config.attached_volumes().values():
            users[_identity(guest, volume)].append(guest)
    return users


def _shared_disks(guest: _Guest, users: Mapping[str, Sequence[_Guest]]) -> Iterator[Blocker]:
    """The guard stops only this VM, and writes from another node would go unnoticed."""
    for key, volume in guest.config.attached_volumes().items():
        others = (one for one in users.get(_identity(guest, volume), ()) if one.id != guest.id)
        if other := next(others, None):
            user = f"{'container' if other.is_container else 'VM'} {other.id}"
            user += f" ({other.name})" if other.name else ""
            yield Blocker(
                f"disk {key} is shared with {user} on node {other.node}, which could write to it during the copy",
                f"detach {printable(volume)} from one of the two at the source",
            )


def _describe(guest: _Guest, state: State, users: Mapping[str, Sequence[_Guest]]) -> SourceVm:
    config = guest.config
    foreign, unreadable = (None, ()) if guest.is_container else read_foreign(config.without_guard())
    blocker = _out_of_reach(guest) or _lock_blocker(guest)
    if state == "paused" and not blocker:
        blocker = Blocker("it is paused, so its guest cannot shut down", "resume it at the source")
    if config.has_pending_disks and not blocker:
        why = "it has pending changes to its disks, which its shutdown would apply"
        blocker = Blocker(why, "revert them, or reboot it through Proxmox")
    return SourceVm(
        id=guest.id,
        name=guest.name or guest.id,
        state="suspended" if config.is_suspended else state,
        foreign=foreign,
        startup=guest.startup,
        tags=tuple(printable(tag, 64) for tag in config.tags),
        start_order=config.start_order,
        disk_bytes=sum(disk.size_bytes for disk in foreign.disks) if foreign else 0,
        blockers=(*filter(None, [blocker]), *unreadable, *_shared_disks(guest, users)),
        guarded_by=config.holder,
    )


def _out_of_reach(guest: _Guest) -> Blocker | None:
    if guest.is_container:
        return Blocker(
            "it is a container",
            "create a VM, and move its services there; to leave it out of a wave, remove its tag",
        )
    if not guest.is_local:
        return Blocker(
            f"it is on node {guest.node} of the Proxmox cluster",
            f"add that node with `novacron source add {guest.node} --proxmox root@{guest.node}`, and import the VM from there; or migrate it to this source's node",
        )
    return None


def _lock_blocker(guest: _Guest) -> Blocker | None:
    if guest.config.is_suspended:
        why = "it is hibernated, and without its memory its disks are as after a power loss"
        return Blocker(why, "resume it at the source")
    if guest.config.lock and not guest.config.is_guarded:
        return Blocker(
            f"Proxmox has locked it ({guest.config.lock})",
            f"wait for that task; if none runs, run `qm unlock {guest.id}` there",
        )
    return None


def _undo_by_hand(id: str, config: Configuration) -> str:
    return f"run `qm unlock {id}` at the source, and remove the tag {GUARD_TAG}{config.holder}"

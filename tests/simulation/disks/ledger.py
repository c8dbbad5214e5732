"""Numbers the guests' writes, and judges them: a VM has one writer, and no confirmed write is lost.

Write *n* goes to the block that counts the trailing zero bits of *n*. So the highest number on a
disk says what each block must hold, and some blocks stay for long in the lowest backing files.
"""

from __future__ import annotations

import os
import posix
import struct
from collections import defaultdict
from dataclasses import dataclass, field

from tests.simulation.disks import layers
from tests.simulation.disks.layers import BlockError

BLOCKS = 16
"""A disk needs 1 MiB."""
_STAMP = struct.Struct(">5sQIc")  # "write", the number, the writer, and a last byte that is no zero


def block_of(number):
    return min((number & -number).bit_length(), BLOCKS) - 1


def stamp(number, writer):
    return _STAMP.pack(b"write", number, writer, b".")


def stamps_in(blocks):
    """Return the number and the writer of each block that a guest has written."""
    return {
        block: _STAMP.unpack(data)[1:3]
        for block, data in blocks.items()
        if len(data) == _STAMP.size and data.startswith(b"write")
    }


def last_write(blocks):
    return max((number for number, _ in stamps_in(blocks).values()), default=0)


def why_torn(blocks):
    """Return why the guest has never seen its disk like this, if so."""
    found, last = stamps_in(blocks), last_write(blocks)
    for block in range(min(last.bit_length(), BLOCKS)):
        candidates = last >> block << block, (last >> block) - 1 << block
        expected = next(number for number in candidates if number and block_of(number) == block)
        if found.get(block, (0,))[0] != expected:
            return f"it has write {last}, but not write {expected}"
    return ""


def read_chain(path):
    """Return the layers that a new QEMU would open, topmost first. Raises BlockError."""
    found, format = [], "qcow2"
    while True:
        try:
            descriptor = posix.open(path, os.O_RDONLY)
        except OSError:
            raise BlockError(f"its file {os.path.basename(path)} is missing") from None
        try:
            found.append(layer := layers.load(descriptor, format))
        finally:
            os.close(descriptor)
        if not layer.backing:
            return found
        path = os.path.normpath(os.path.join(os.path.dirname(path), layer.backing))
        format = layer.backing_format or "qcow2"


def blocks_of(chain):
    return {number: block for layer in reversed(chain) for number, block in layer.blocks.items()}


@dataclass
class _Disk:
    confirmed: dict[int, tuple[int, int]] = field(default_factory=dict)
    """By block, the number and the writer of its last confirmed write."""
    replicated: int = 0
    """A replica has at least this write."""
    may_roll_back: bool = False
    rounds: set[int] = field(default_factory=set)
    """The replication rounds from which the VM has been started."""

    @property
    def last(self):
        return max((number for number, _ in self.confirmed.values()), default=0)


class Ledger:
    def __init__(self):
        self.violations = []
        self.on_event = self.on_violation = lambda text: None
        self._disks = defaultdict(lambda: defaultdict(_Disk))
        self._writers = {}

    def confirmed(self, vm_id, disk=None):
        """Return the number of a disk's last confirmed write, by default of the VM's first disk."""
        disks = self._disks[vm_id]
        return disks[disk].last if disk else next((one.last for one in disks.values()), 0)

    def allow_rollback(self, vm_id):
        """Let the VM's next QEMU find any state that its guest has had, as after a restore."""
        for disk in self._disks[vm_id].values():
            disk.may_roll_back = True

    def writer_host(self, vm_id):
        """Return the host of the QEMU that has last begun to write, if any has."""
        return getattr(self._writers.get(vm_id), "host", None)

    def begin_round(self, vm_id):
        """Return a function to call once a replica has confirmed the round that begins now."""
        before = [(disk, disk.last) for disk in self._disks[vm_id].values()]

        def end_round():
            for disk, number in before:
                disk.replicated = min(number, disk.last)

        return end_round

    def report(self, text):
        if text not in self.violations:
            self.violations.append(text)
            self.on_violation(text)

    def note_change(self, program, file):
        """Note a write of any kind to *file*, which a later QEMU of another host may have open."""
        for other in file.mount.server.open_files():
            later = other.program
            is_later = later.number > program.number and later.host != program.host
            if is_later and other.inode == file.inode and not other.is_closed:
                if self._is_writer(later) and not other.is_rejected:
                    self._report_intruder(later, program)
                elif hasattr(later, "intruder") and later.is_active:
                    later.intruder = program

    def _is_writer(self, program):
        return self._writers.get(getattr(program, "vm_id", None)) is program

    def _report_intruder(self, qemu, program):
        self.report(f"two writers: a write of {program} has landed in a file of {qemu}")

    def begin_writing(self, qemu, nodes):
        """Make *qemu* its VM's writer, whose *nodes* by disk must have every confirmed write."""
        self._writers[qemu.vm_id] = qemu
        self.on_event(f"{qemu} begins to write")
        if qemu.intruder:
            self._report_intruder(qemu, qemu.intruder)
        for name, node in nodes.items():
            disk, chain = self._disks[qemu.vm_id][name], [one.file.read() for one in node.chain()]
            blocks, rounds = blocks_of(chain), {layer.round for layer in chain} - {0}
            if why := self._why_wrong(disk, blocks, is_replica=bool(rounds - disk.rounds)):
                self.report(f"lost write: {qemu} finds that disk {name} is damaged: {why}")
            disk.confirmed, disk.may_roll_back = stamps_in(blocks), False
            disk.replicated = min(disk.replicated, disk.last)
            disk.rounds |= rounds

    def confirm(self, qemu, name, node, number):
        """Note that a guest has seen its write succeed, which must outlast its QEMU."""
        if not self._is_writer(qemu):
            # As the manual says, such writes go to the trash with the others that the replica lacks.
            if not node.file.mount.is_unguarded:
                later = self._writers[qemu.vm_id]
                self.report(f"two writers: {qemu} writes after {later} has begun")
            return
        self._disks[qemu.vm_id][name].confirmed[block_of(number)] = number, qemu.number
        self.check_volume(qemu.vm_id, name, node.file.path, str(qemu))

    def check_volume(self, vm_id, name, path, user):
        """Check that a QEMU that opened *path* now would find each confirmed write of a disk."""
        disk = self._disks[vm_id][name]
        try:
            chain = read_chain(path)
            is_replica = bool({layer.round for layer in chain} - disk.rounds - {0})
            why = self._why_wrong(disk, blocks_of(chain), is_replica=is_replica)
        except BlockError as exc:
            why = str(exc)
        if why:
            self.report(f"lost write: disk {name} of {user} is damaged: {why}")

    def _why_wrong(self, disk, blocks, *, is_replica):
        if disk.may_roll_back:
            return why_torn(blocks)
        if is_replica and last_write(blocks) < disk.replicated:
            return f"the replica has write {last_write(blocks)}, and had {disk.replicated}"
        found = stamps_in(blocks)
        for block, write in () if is_replica else sorted(disk.confirmed.items()):
            if (has := found.get(block, (0, 0))) != write and has[0] <= write[0]:
                return f"it lacks the confirmed write {write[0]}"
        return why_torn(blocks)

    def check_copy(self, what, blocks, at_least):
        """Check a clone, backup, export or snapshot that began after the write *at_least*."""
        if (last := last_write(blocks)) < at_least:
            self.report(f"lost write: {what} ends at write {last}, but began after {at_least}")
        elif why := why_torn(blocks):
            self.report(f"lost write: {what} is damaged: {why}")

"""Errors of virtual machines, sorted by how the caller can react."""

from __future__ import annotations

from novacron.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    NovaCronError,
    TransientError,
    UnavailableError,
)


class VmError(NovaCronError):
    """In virtual machines, their images and disks."""

    code = "vm"


class VmNotFoundError(VmError, NotFoundError):
    """There is no such machine, image, disk, snapshot or pool."""

    code = "vm.not_found"


class VmConflictError(VmError, ConflictError):
    """The machine's state forbids it, or the name, port or image is in use."""

    code = "vm.conflict"


class VmInvalidError(VmError, InvalidError):
    """A name, size, image or option that cannot work."""

    code = "vm.invalid"


class VmCapacityError(VmError, ConflictError):
    """This host has too little memory, disk or processor for it."""

    code = "vm.capacity"


class VmUnavailableError(VmError, UnavailableError):
    """Something it needs is not on this host, such as QEMU."""

    code = "vm.unavailable"


class VmUnresponsiveError(VmError, TransientError):
    """QEMU or the guest did not answer in time."""

    code = "vm.unresponsive"


class VmOutputError(VmError, ConflictError):
    """A command ran in the guest, but its output cannot be delivered whole."""

    code = "vm.output"

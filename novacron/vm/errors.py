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
    """The base of errors about VMs, images and disks."""

    code = "vm"


class VmNotFoundError(VmError, NotFoundError):
    """The VM, image, disk, snapshot or pool does not exist."""

    code = "vm.not_found"


class VmConflictError(VmError, ConflictError):
    """The VM's state forbids the operation, or the name, port or image is in use."""

    code = "vm.conflict"


class VmInvalidError(VmError, InvalidError):
    """A name, size, image or option that cannot work."""

    code = "vm.invalid"


class VmCapacityError(VmError, ConflictError):
    """This host has too little memory, disk space or CPU."""

    code = "vm.capacity"


class VmUnavailableError(VmError, UnavailableError):
    """This host lacks a requirement, such as QEMU."""

    code = "vm.unavailable"


class VmUnresponsiveError(VmError, TransientError):
    """QEMU or the guest did not respond in time."""

    code = "vm.unresponsive"


class VmOutputError(VmError, ConflictError):
    """A command ran in the guest, but its output cannot be delivered whole."""

    code = "vm.output"

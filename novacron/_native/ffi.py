"""Loads the compiled module once and turns its error codes into exceptions."""

from __future__ import annotations

import importlib
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

from novacron.errors import (
    DeniedError,
    InvalidError,
    LimitError,
    NativeError,
    NotFoundError,
    RemoteProtocolError,
    TransientError,
    UnavailableError,
)
from novacron.record import Record

if TYPE_CHECKING:
    from types import ModuleType

ABI = 5
"""What ``nc_abi()`` of a module that fits this code says; see ``native/include/nc_err.h``."""

MODULE = "novacron._native._nc"

R = TypeVar("R", bound=Record)

Pointer = Any
"""A cffi pointer or structure. cffi checks at the call what mypy cannot see."""


Bytes = bytes | bytearray | memoryview
"""What C reads through ``ffi.from_buffer``: no copy, and the owner keeps it alive for the call."""


class NativeUnavailableError(NativeError, UnavailableError):
    """The compiled module, or what it needs of the machine, is not there."""

    code = "native.unavailable"


class NativeDeniedError(NativeError, DeniedError):
    """The kernel does not let this process do that."""

    code = "native.denied"


class NativeInvalidError(NativeError, InvalidError):
    """The argument makes no sense to the kernel or the library."""

    code = "native.invalid"


class NativeNotFoundError(NativeError, NotFoundError):
    """The kernel does not know the named thing."""

    code = "native.not_found"


class NativeLimitError(NativeError, LimitError):
    """The answer does not fit in the buffer that was made for it."""

    code = "native.limit"


class NativeMemoryError(NativeError, TransientError):
    """The C side could not allocate memory."""

    code = "native.memory"


class NativeFailureError(NativeError):
    """A system call failed in a way that has no better name."""

    code = "native.system"


class NativeProtocolError(NativeError, RemoteProtocolError):
    """The peer said something the protocol forbids."""

    code = "native.protocol"


class NativeIntegrityError(NativeError, RemoteProtocolError):
    """A tag or a checksum does not hold."""

    code = "native.integrity"


class NativeClosedError(NativeError, TransientError):
    """The thing was closed, here or over there."""

    code = "native.closed"


class NativeTimeoutError(NativeError, TransientError):
    """No answer in time."""

    code = "native.timeout"


CLASSES: dict[str, type[NativeError]] = {
    "MEMORY": NativeMemoryError,
    "UNAVAILABLE": NativeUnavailableError,
    "DENIED": NativeDeniedError,
    "INVALID": NativeInvalidError,
    "NOT_FOUND": NativeNotFoundError,
    "LIMIT": NativeLimitError,
    "SYSTEM": NativeFailureError,
    "PROTOCOL": NativeProtocolError,
    "INTEGRITY": NativeIntegrityError,
    "CLOSED": NativeClosedError,
    "TIMEOUT": NativeTimeoutError,
}
"""By the names of ``NC_ERR_TABLE``; the numbers are private to one build."""


class Native:
    """The loaded module: ``ffi`` makes C data, ``lib`` has the functions of ``native/include``."""

    def __init__(self, ffi: Any, lib: Any) -> None:
        self.ffi = ffi
        self.lib = lib

    def text(self, pointer: Pointer) -> str:
        """A zero-terminated C string; bytes that are not UTF-8 are escaped."""
        return bytes(self.ffi.string(pointer)).decode("utf-8", "backslashreplace")

    def call(self, what: str, function: Callable[..., int], *arguments: Any) -> None:
        """Call a C function whose last parameter is a ``struct nc_err``.

        Raises:
          NativeError: a subclass from :data:`CLASSES`, with *what* failed and the C side's reason.
        """
        error = self.ffi.new("struct nc_err *")
        if code := function(*arguments, error):
            why = self.text(error.reason) or self.text(self.lib.nc_err_text(code))
            if error.os_errno:
                why += f" ({os.strerror(error.os_errno)}, errno {error.os_errno})"
            name = self.text(self.lib.nc_err_name(code))
            raise CLASSES.get(name, NativeFailureError)(what, why=why)

    def result(
        self, ctype: str, what: str, function: Callable[..., int], *arguments: Any
    ) -> Pointer:
        """As :meth:`call`, for a function that writes a *ctype* to its last parameter but one."""
        place = self.ffi.new(f"{ctype} *")
        self.call(what, function, *arguments, place)
        return place[0]


def record_of(kind: type[R], struct: Pointer, **converted: Any) -> R:
    """Copy a C struct into a record, field by field; *converted* are the fields that differ."""
    return kind(
        *[converted[name] if name in converted else getattr(struct, name) for name in kind._fields]
    )


_native: Native | None = None


def native() -> Native:
    """The compiled module, loaded at the first call (a few milliseconds).

    Raises:
      NativeUnavailableError: it was not built, does not load here, or was built from other sources. The
        next call tries again.
    """
    global _native
    if _native is None:
        try:
            module = importlib.import_module(MODULE)
        except ImportError as exc:
            raise _unavailable(str(exc)) from exc
        _native = _fitting(module)
    return _native


def _fitting(module: ModuleType) -> Native:
    lib = module.lib
    found = lib.nc_abi() if hasattr(lib, "nc_abi") else None
    if found != ABI:
        raise _unavailable(f"it was built from other sources (interface {found}, not {ABI})")
    return Native(module.ffi, lib)


def _unavailable(why: str) -> NativeUnavailableError:
    return NativeUnavailableError(
        "the compiled part of NovaCron (novacron._native._nc) cannot be used",
        why=why,
        remedy="run `make install` in the checkout, or install a wheel made for this platform",
    )

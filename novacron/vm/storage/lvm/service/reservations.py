"""Reads and changes the SCSI reservations of a group's device, on all of its paths.

The node decides when a host may register; docs/internals/lvm-fencing.md has the argument. A request
names a group, so no other device of the host is within its reach.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

from novacron.pacing import clock
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.service import reservation_commands as commands
from novacron.vm.storage.lvm.service.messages import LockedOutError
from novacron.vm.storage.lvm.service.paths import Paths, ScsiPath
from novacron.vm.storage.lvm.service.reservation_commands import CommandError, TransitionError
from novacron.vm.storage.lvm.service.reservation_messages import (
    HOST_SHIFT,
    IN_TRANSITION,
    NO_RESERVATIONS,
    NONE_ON_PATH,
    ArrayView,
    PathView,
    Preempt,
    ReadUnfinished,
    Register,
    ReplaceKey,
    Survey,
    TryWrite,
    Unfinished,
    WriteResult,
)

if TYPE_CHECKING:
    from novacron.vm.storage.lvm.service.host import Call

Result = TypeVar("Result")

MAX_KEYS: Final = 256
TRANSITION_SECONDS: Final = 60.0
"""As long as Linux waits for the end of an ALUA transition."""
TRANSITION_POLL_SECONDS: Final = 0.25
CHECK_PATHS: Final = "check the paths with multipath -ll"


def _after_transitions(attempt: Callable[[], Result]) -> Result:
    """Repeat an *attempt* while it fails for a path that is in transition. Raises VmError."""
    deadline = clock.monotonic() + TRANSITION_SECONDS
    while True:
        try:
            return attempt()
        except TransitionError as exc:
            if clock.monotonic() > deadline:
                why = f"its paths have been in transition for {TRANSITION_SECONDS:g} s"
                raise VmUnavailableError(
                    "cannot reach the array", why=why, remedy=CHECK_PATHS
                ) from exc
        time.sleep(TRANSITION_POLL_SECONDS)


def survey(paths: Sequence[ScsiPath], tag: int) -> ArrayView:
    """Ask the array on each path. A path that does not respond is listed with its fault."""
    if not all(path.is_scsi() for path in paths):
        views = tuple(PathView(path.name, path.fault()) for path in paths)
        return ArrayView(views, no_reservations="the device is not a whole SCSI disk")
    return _after_transitions(lambda: _survey(paths, tag))


def _survey(paths: Sequence[ScsiPath], tag: int) -> ArrayView:
    found, seen = None, []
    for path in paths:
        view = PathView(path.name, path.fault(), session=path.session())
        try:
            if not view.fault:
                view = view._replace(wwid=commands.read_wwid(path))
                if (array := _read_array(path)) is None:
                    view = view._replace(fault=NONE_ON_PATH)
                else:
                    found, own = array, array.keys_of(tag) if tag else ()
                    key = next((one for one in own if commands.replace_key(path, one, one)), 0)
                    view = view._replace(key=key)
        except OSError as exc:
            view = view._replace(fault=exc.strerror or str(exc))
        seen.append(view)
    faults = {view.fault for view in seen}
    if found is None and NONE_ON_PATH in faults:
        usable = (view._replace(fault="") if view.fault == NONE_ON_PATH else view for view in seen)
        return ArrayView(tuple(usable), no_reservations=NO_RESERVATIONS)
    if "" not in faults and IN_TRANSITION in faults:
        raise TransitionError(IN_TRANSITION)
    return (found or ArrayView(()))._replace(paths=tuple(seen))


def _read_array(path: ScsiPath) -> ArrayView | None:
    """Return None if the path offers no reservations."""
    try:
        keys = commands.read_keys(path)
    except CommandError as exc:
        if not exc.is_unsupported:
            raise
        return None
    kind = commands.read_reservation_type(path)
    return ArrayView((), "", tuple(keys), kind, commands.read_persistence(path)[1])


def register(paths: Sequence[ScsiPath], key: int, replaces: Sequence[int]) -> None:
    """Register each working path. A failure on one does not spare the others."""
    _after_transitions(lambda: _register(paths, key, replaces))


def _register(paths: Sequence[ScsiPath], key: int, replaces: Sequence[int]) -> None:
    failures, working, in_transition = [], _working(paths), 0
    for path in working:
        try:
            # Never "ignore existing key": that would take over another host's registration.
            if not any(commands.replace_key(path, old, key) for old in (key, 0, *replaces)):
                failures.append(
                    f"path {path.name} has another key, so a second host uses the same "
                    "initiator name, or another program registers this host"
                )
        except TransitionError:
            in_transition += 1  # It is added like a new path once it works.
        except OSError as exc:
            failures.append(f"path {path.name}: {exc.strerror or exc}")
    if in_transition == len(working):
        raise TransitionError(IN_TRANSITION)
    if failures:
        raise VmUnavailableError(
            "cannot register this host with the array",
            why="; ".join(failures),
            remedy="give each host its own initiator name, remove reservation_key from "
            f"multipath.conf, and {CHECK_PATHS}",
        )


def preempt(paths: Sequence[ScsiPath], key: int, victims: Sequence[int]) -> None:
    """Leave the device reserved, and without the keys *victims*."""
    _after_transitions(lambda: _preempt(paths, key, victims))


def _preempt(paths: Sequence[ScsiPath], key: int, victims: Sequence[int]) -> None:
    failure, is_in_transition = "", False
    for path in _working(paths):
        try:
            if not commands.read_reservation_type(path):
                commands.reserve(path, key)
            for victim in victims:
                commands.preempt(path, key, victim)
            # A conflict may also mean that another host was first.
            if commands.read_reservation_type(path) and not {*victims} & {
                *commands.read_keys(path)
            }:
                return
        except TransitionError:
            is_in_transition = True
        except OSError as exc:
            failure = f"path {path.name}: {exc.strerror or exc}"
    if is_in_transition:
        raise TransitionError(IN_TRANSITION)
    what = "cannot preempt a key on the array" if victims else "cannot reserve the device"
    if failure:
        raise VmUnavailableError(what, why=failure, remedy=CHECK_PATHS)
    raise LockedOutError(what, why="the array refuses it on each path of this host")


def replace_key(path: ScsiPath, old: int, new: int) -> bool:
    return _on_path(path, "change the key of", lambda: commands.replace_key(path, old, new))


def try_write(path: ScsiPath) -> WriteResult:
    return _on_path(path, "test", lambda: commands.rewrite_first_block(path))


def _on_path(path: ScsiPath, action: str, attempt: Callable[[], Result]) -> Result:
    try:
        return _after_transitions(attempt)
    except OSError as exc:
        raise VmUnavailableError(
            f"cannot {action} path {path.name}", why=exc.strerror or str(exc), remedy=CHECK_PATHS
        ) from exc


def _working(paths: Sequence[ScsiPath]) -> list[ScsiPath]:
    if not (found := [path for path in paths if path.is_scsi() and not path.fault()]):
        raise VmUnavailableError(
            "cannot reach the array", why="no SCSI path to it works", remedy=CHECK_PATHS
        )
    return found


def _paths(call: Call, group: str, name: str = "") -> list[ScsiPath]:
    finder: Paths = call.host.parts.get(Paths) or Paths()
    paths = finder.of(call.host.group(group).device())
    return _working([path for path in paths if path.name == name]) if name else paths


def _check_keys(*keys: int) -> None:
    if len(keys) > MAX_KEYS or not all(0 <= key < 2**64 for key in keys):
        raise VmInvalidError(
            "invalid reservation keys", why=f"a request may have {MAX_KEYS} keys of 64 bits"
        )


@contextlib.contextmanager
def _lock_file(call: Call, group: str) -> Iterator[int]:
    """A lock on a file outlasts a killed service for as long as its command hangs."""
    path = call.host.directory / f"reservations-{group}.lock"
    descriptor = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def _registering(call: Call, group: str) -> Iterator[None]:
    """Enclose commands that must have ended before the node may call this host idle."""
    with _lock_file(call, group) as descriptor:
        fcntl.flock(descriptor, fcntl.LOCK_SH)
        # Only now: a node that has found the lock free must not be overtaken by an old request.
        call.check_client()
        yield


def _is_registering(call: Call, group: str) -> bool:
    with _lock_file(call, group) as descriptor:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False


def _handle_survey(call: Call, request: Survey) -> dict[str, Any]:
    view = survey(_paths(call, request.group), request.tag)
    if (device := call.host.group(request.group).device()).is_multipath:
        view = view._replace(multipath=device.name)
    return view._asdict() | {"paths": [path._asdict() for path in view.paths]}


def _handle_read_unfinished(call: Call, request: ReadUnfinished) -> dict[str, Any]:
    activity = call.host.group(request.group).activity()
    registering = _is_registering(call, request.group)
    return Unfinished(activity.changing, activity.wiping, registering)._asdict()


def _handle_register(call: Call, request: Register) -> dict[str, Any]:
    _check_keys(request.key, *request.replaces)
    paths = _paths(call, request.group, request.path)
    with _registering(call, request.group):
        register(paths, request.key, request.replaces)
    return {}


def _handle_replace_key(call: Call, request: ReplaceKey) -> dict[str, Any]:
    _check_keys(request.old, request.new)
    if not (request.old and request.path):
        raise VmInvalidError("invalid reservation keys", why="the old key or the path is missing")
    [path] = _paths(call, request.group, request.path)
    with _registering(call, request.group):
        return {"replaced": replace_key(path, request.old, request.new)}


def _handle_preempt(call: Call, request: Preempt) -> dict[str, Any]:
    _check_keys(request.key, *request.victims)
    if 0 in request.victims or request.key in (0, *request.victims):
        raise VmInvalidError("invalid reservation keys", why="a key is 0, or preempts itself")
    paths = _paths(call, request.group)
    # A late preemption of the host's own notice would end the next one too early.
    is_own = any(key >> HOST_SHIFT == request.key >> HOST_SHIFT for key in request.victims)
    with _registering(call, request.group) if is_own else contextlib.nullcontext():
        preempt(paths, request.key, request.victims)
    return {}


def _handle_try_write(call: Call, request: TryWrite) -> dict[str, Any]:
    path = _working(_paths(call, request.group, request.path))[0]
    with _registering(call, request.group):
        return {"result": try_write(path)}


HANDLERS: Final[dict[type, Callable[[Call, Any], dict[str, Any]]]] = {
    Survey: _handle_survey,
    ReadUnfinished: _handle_read_unfinished,
    Register: _handle_register,
    ReplaceKey: _handle_replace_key,
    Preempt: _handle_preempt,
    TryWrite: _handle_try_write,
}

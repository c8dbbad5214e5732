"""Proves on the array that a preempted path cannot write, and that it can come back.

The only write puts the device's first block back as it is, during a turn.
"""

from __future__ import annotations

import contextlib
from typing import Final

import trio

from novacron.cluster.state.errors import StateUnknownError
from novacron.errors import NovaCronError
from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.lvm.registration import Registration
from novacron.orchestration.storage.lvm.turns import Turns
from novacron.pacing import stalls
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.storage.lvm.service.reservation_messages import (
    IN_TRANSITION,
    REGISTRANTS_ONLY,
    ArrayView,
)

OTHER_HOST_SECONDS: Final = 20.0
"""How long a host with one path waits for another host to preempt it."""
POLL_SECONDS: Final = 0.25
CONFIRM_SECONDS: Final = 5.0
TRANSITION_SECONDS: Final = 20.0
TRANSITION_POLL_SECONDS: Final = 1.0
ATTEMPTS: Final = 3


async def prove(own: Registration, turns: Turns) -> str:
    """Return why a lock-out cannot be trusted, if so. Raises NovaCronError if it could not try.

    A new cluster moves its state into etcd at about this time. That begins an epoch, which fails
    the commits that are under way, or leaves their outcome unknown.
    """
    for _ in range(ATTEMPTS):
        try:
            if (verdict := await _try_to_prove(own, turns)) is not None:
                return verdict
        except NovaCronError as exc:
            if not any(isinstance(one, StateUnknownError) for one in (exc, exc.__cause__)):
                raise
    raise _not_tested_error(own, "the cluster state kept changing meanwhile")


async def _try_to_prove(own: Registration, turns: Turns) -> str | None:
    """Return None if the cluster state has changed before the test could begin."""
    await own.reconcile(verify=True)
    if own.view.no_reservations:
        return own.view.no_reservations
    async with turns.turn(), own.lock:
        view = await _look_after_transitions(own)
        if failed := [path for path in view.paths if path.fault]:
            raise _not_tested_error(own, f"path {failed[0].name} is down: {failed[0].fault}")
        if len(view.wwids) > 1:
            raise _not_tested_error(own, "the paths of this host lead to different LUNs")
        if not core.is_fully_registered(view):
            if own.refusal:
                return own.refusal
            raise _not_tested_error(own, "this host is not yet registered on each path")
        seen = await own.read_standing()
        if seen.value and seen.value.phase != "in":
            raise _not_tested_error(own, "this host was locked out meanwhile")
        if not (seen.value and await own.announce(seen, seen.value)):
            return None
        try:
            return await _test_paths(own, view)
        finally:
            # Whatever is left, the next pass repairs.
            with (
                trio.move_on_after(CONFIRM_SECONDS, shield=True),
                contextlib.suppress(NovaCronError),
            ):
                await own.confirm()
                await own.look(verify=True)


async def _look_after_transitions(own: Registration) -> ArrayView:
    deadline = trio.current_time() + TRANSITION_SECONDS
    while True:
        view = await own.look(verify=True)
        if (
            all(path.fault != IN_TRANSITION for path in view.paths)
            or trio.current_time() > deadline
        ):
            return view
        await trio.sleep(TRANSITION_POLL_SECONDS)


async def _test_paths(own: Registration, view: ArrayView) -> str:
    key, array = core.held_key(view), own.array
    try:
        await array.preempt(key, [])
    except VmError as exc:
        return f"the array does not grant a reservation: {exc.why}"
    if (kind := (await own.look(verify=True)).reservation_type) != REGISTRANTS_ONLY:
        return f"the device has a reservation of type {kind}, and not {REGISTRANTS_ONLY}"
    tested = 0
    for path in view.paths:
        if (result := await array.try_write(path.name)) == "refused":
            return f"the array refuses a write on path {path.name}, although that is registered"
        if result == "written":
            if why := await _test_path(own, path.name, key):
                return why
            tested += 1
    if not tested:
        raise _not_tested_error(own, "all paths of this host are on standby")
    return ""


async def _test_path(own: Registration, path: str, key: int) -> str:
    array, probe = own.array, own.new_key(is_probe=True)
    await array.register(probe, [key], path)
    try:
        why = await _have_preempted(own, key, probe)
        if not why and await array.try_write(path) != "refused":
            why = f"the array accepts a write on path {path} after its key was preempted"
    finally:
        with trio.move_on_after(CONFIRM_SECONDS, shield=True), contextlib.suppress(VmError):
            await array.register(key, [probe])
        own.registrations += 1
    with contextlib.suppress(VmError):
        # A registration of all paths passes over one that is in transition.
        await array.register(key, [probe], path)
    if not why and await array.try_write(path) != "written":
        return f"the array does not let path {path} write again after a preemption"
    return why


async def _have_preempted(own: Registration, key: int, probe: int) -> str:
    if core.held_key(await own.look(verify=True)) == key:
        try:
            await own.array.preempt(key, [probe])
        except VmError as exc:
            return f"the array does not preempt a key: {exc.why}"
        return ""
    with stalls.move_on_after(OTHER_HOST_SECONDS):
        while probe in (await own.array.survey()).keys:  # noqa: ASYNC110 - the array tells nobody
            await trio.sleep(POLL_SECONDS)
        return ""
    raise _not_tested_error(
        own, "this host has no second path to the array, and no other host has taken part"
    )


def _not_tested_error(own: Registration, why: str) -> VmUnavailableError:
    return VmUnavailableError(
        f"cannot test the reservations of pool {own.host.pool_name}",
        why=why,
        remedy="run `novacron doctor`, and then `novacron pool add` again",
    )

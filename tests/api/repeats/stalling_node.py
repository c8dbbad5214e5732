"""Boots a node whose requests with a key stall for good, so that a test can kill it at each step.

A request stalls at the step that its VM is named after, and then creates ``stalled-STEP`` in $HOME.
"""

from __future__ import annotations

import runpy
from pathlib import Path
from typing import Any

import trio

from novacron.api.repeats.attempt import Attempt
from novacron.api.rest.router import Router


async def _stall(step: str, name: object) -> None:
    if name == step:
        (Path.home() / f"stalled-{step}").touch()
        with trio.CancelScope(shield=True):
            await trio.sleep_forever()


def _arm() -> None:
    perform, begin, finish = Router._dispatch_and_recover, Attempt._begin, Attempt._finish

    async def stalling_perform(self: Router, operation: Any, request: Any, *rest: Any) -> Any:
        await _stall("claimed", getattr(request, "name", None))
        response = await perform(self, operation, request, *rest)
        await _stall("forwarded", getattr(request, "name", None))
        return response

    async def stalling_begin(self: Attempt, *, finds_task: bool) -> None:
        await begin(self, finds_task=finds_task)
        await _stall("begun", self._caller.facts.get("name"))

    async def stalling_finish(self: Attempt, response: Any) -> None:
        await _stall("queued", self._caller.facts.get("name"))
        await _stall("node.uncordon", self._operation.name)
        await finish(self, response)

    Router._dispatch_and_recover = stalling_perform
    Attempt._begin, Attempt._finish = stalling_begin, stalling_finish


if __name__ == "__main__":
    _arm()
    runpy.run_module("novacron.boot", run_name="__main__")

"""Has the users of the directory rechecked in time. Without one, it loads none of that code."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.logins.records import DIRECTORIES, DIRECTORY_KEY
from novacron.orchestration.frame.containment import contained

if TYPE_CHECKING:
    from novacron.api.logins.wiring import LoginServices
    from novacron.cluster.state.component import StateComponent

POLL_SECONDS: Final = 5.0


async def recheck_forever(state: StateComponent, logins: Callable[[], LoginServices]) -> None:
    last = -math.inf
    while True:
        await trio.sleep(POLL_SECONDS)
        service = state.started_service
        directory = service.collections.view(DIRECTORIES).get(DIRECTORY_KEY) if service else None
        if directory is not None and trio.current_time() >= last + directory.recheck_seconds:
            last = trio.current_time()
            with contained("recheck the users of the directory"):
                await (await logins().directory()).rechecks.run_once()

"""Following a task on a node that does not always answer."""

import pytest

from novacron.errors import NetworkError
from novacron.orchestration.nodes.remote_tasks import Patience, follow_task
from novacron.vm.errors import VmNotFoundError, VmUnresponsiveError

SILENCE = [NetworkError("no response")] * 3


async def follow(responses, **options):
    """Return the state that each poll was given."""
    given = []

    async def read(previous):
        given.append(previous)
        if isinstance(response := responses[len(given) - 1], Exception):
            raise response
        return response

    patience = Patience(5, 2, (NetworkError,))
    assert await follow_task(read, lambda state: state == "done", patience, **options) == "done"
    return given


async def test_each_response_renews_the_patience(autojump_clock):
    assert await follow([*SILENCE, "running", *SILENCE, "done"]) == [None] * 4 + ["running"] * 4


async def test_a_long_silence_ends_with_the_callers_error(autojump_clock):
    with pytest.raises(NetworkError):
        await follow(2 * SILENCE)
    with pytest.raises(VmUnresponsiveError, match="no response"):
        await follow(2 * SILENCE, lost=lambda exc: VmUnresponsiveError(exc.what))


async def test_a_refusal_is_not_retried():
    with pytest.raises(VmNotFoundError):
        await follow([VmNotFoundError("no such task"), "done"])

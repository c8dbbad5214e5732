"""An undrain outlasts the restart of a node that sends VMs back, and names those that did not arrive."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from novacron.errors import NetworkError
from novacron.orchestration.availability.drains import drainer as drains
from novacron.orchestration.availability.drains.drainer import NodeDrainer, ReturnResponse
from novacron.orchestration.frame.peers import Node, UnknownRequestError

SENDING = ReturnResponse(left=("web",), stayed=())
ENDED = ReturnResponse(left=(), stayed=())
RESTART = [NetworkError("no answer"), UnknownRequestError("it starts")]


@pytest.mark.parametrize(
    ("answers", "arrived", "stayed"),
    [
        ([*RESTART, ENDED], ["web"], []),
        ([*RESTART, ENDED], [], ["web"]),
        ([ReturnResponse(left=(), stayed=("web: no room",))], [], ["web"]),
        (RESTART * 100, [], ["b"]),
    ],
    ids=["it arrives", "its hand-over fails", "it is refused", "its node stays away"],
)
async def test_the_result_names_what_stayed(autojump_clock, monkeypatch, answers, arrived, stayed):
    call = AsyncMock(side_effect=[SENDING, *answers])
    monkeypatch.setattr(drains, "RETURN", SimpleNamespace(call=call))
    node = SimpleNamespace(
        _peers=SimpleNamespace(all_nodes=lambda: [Node("b", "b")]),
        _inventory=SimpleNamespace(vms={name: SimpleNamespace(name=name) for name in arrived}),
    )
    task = Mock(commit=AsyncMock())
    await NodeDrainer._undrain(node, task, None)
    result = task.commit.call_args.kwargs["result"]
    assert [line.partition(":")[0] for line in result["stayed"]] == stayed
    assert result["returned"] == arrived
    assert [one.args[2].look for one in call.call_args_list].count(False) == 1, "one change is sent"

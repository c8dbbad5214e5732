"""What the trial of a setting says about each node."""

import trio

from novacron.errors import NetworkError
from novacron.orchestration.frame.peers import Node, UnknownRequestError
from novacron.orchestration.frame.setting_trials import TRIAL_SECONDS, try_on_nodes


async def attempt(node):
    if node.name == "hung":
        await trio.sleep_forever()
    if error := {"old": UnknownRequestError, "down": NetworkError}.get(node.name):
        raise error("failed")
    return "" if node.name == "good" else "no mount"


def nodes(names):
    return [Node(name, name) for name in names.split()]


async def test_nodes_with_one_problem_share_a_warning(autojump_clock):
    assert await try_on_nodes(nodes("good c b old hung down"), attempt, "target vault") == [
        "b, c cannot use target vault: no mount",
        "target vault was not tried on down, hung: no response",
        "target vault was not tried on old: an earlier release cannot try it",
    ]


async def test_a_hung_node_does_not_fail_the_call_that_has_saved_the_setting(autojump_clock):
    with trio.fail_after(TRIAL_SECONDS / 2):
        [warning] = await try_on_nodes(nodes("good hung"), attempt, "target vault")
    assert "hung: no response" in warning

"""A task, and all that derives from it, names the person who has started it."""

import pytest
import trio

from novacron.tasks.requesters import acting_for, describe_requester, requester_of
from tests.tasks.test_queue import Make, tasks_on

NODE = "0b6f3c1e-5d0a-4c57-9a55-1f2e3d4c5b6a"
OLGA = {"user": "root (sudo by olga)", "token_name": "admin"}


@pytest.mark.parametrize(
    ("caller", "requester", "words"),
    [
        (f"token:1f0c@{NODE}", OLGA, 'root (sudo by olga) with token "admin"'),
        ("token:1f0c", OLGA | {"token_owner": "ann"}, 'ann with token "admin"'),
        (f"token:1f0c@{NODE}", {}, "token 1f0c"),
        (f"user:ann@example.org@{NODE}", {}, "ann@example.org"),
        ("user:ann", OLGA, "ann"),
        ("schedule:nightly", {}, "schedule nightly"),
        ("site:dr", {}, "site dr"),
        ("balancer", {}, "automatic balancing"),
        (f"node:{NODE}", {}, "another node"),
        ("node:cluster-test", {}, "the node itself"),
        ("", {}, "the node itself"),
    ],
)
def test_each_caller_has_words(caller, requester, words):
    assert describe_requester(caller, requester) == words


def test_a_peer_can_add_neither_other_details_nor_long_ones():
    with acting_for("token:a", {"user": "x" * 999, "via": "forged"}):
        assert requester_of("token:a") == {"user": "x" * 100}


async def test_a_loop_that_a_request_has_started_does_not_work_for_its_person():
    found, answered = [], trio.Event()

    async def loop():
        await answered.wait()
        found.append(requester_of("token:a"))

    async with trio.open_nursery() as nursery:
        with acting_for("token:a", OLGA):
            nursery.start_soon(loop)
        answered.set()
    assert found == [{}]


async def test_subtasks_keep_the_person_over_a_restart_and_other_tasks_do_not_get_it(tmp_path):
    async with tasks_on(tmp_path) as tasks:
        tasks.close()
        with acting_for("token:a", OLGA):
            parent = await tasks.enqueue(Make(name="parent"), "parent", caller="token:a")

    def prepare(tasks):
        async def handler(running, arguments):
            if arguments.name:
                await tasks.enqueue(Make(), "child", caller=running.task.caller)
                await tasks.enqueue(Make(), "other", caller="token:b")
                await tasks.enqueue(Make(), "own")
            await running.commit()

        tasks.register(Make, handler)

    async with tasks_on(tmp_path, prepare=prepare) as tasks:
        await tasks.wait_ended(parent.id)
        assert {one["subject"]: one["started_by"] for one in tasks.list()} == {
            "parent": 'root (sudo by olga) with token "admin"',
            "child": 'root (sudo by olga) with token "admin"',
            "other": "token b",
            "own": "the node itself",
        }

"""What the comparison of promises before and after a change names."""

from types import SimpleNamespace

import pytest

from novacron.orchestration.host.promises import Promise
from novacron.orchestration.promises.effects import of_promises

WEB = SimpleNamespace(id="1", name="web")
HELD = Promise("replica", "its replica", terms="every 5 min", facts="40 s old")
BROKEN = HELD._replace(why="no other node has room")
PAUSED = HELD._replace(why="it is paused", is_suspended=True)
AWAITED = HELD._replace(why="there is none yet", is_awaited=True)


@pytest.mark.parametrize(
    ("before", "after", "outcomes"),
    [
        (HELD, HELD._replace(facts="41 s old"), []),
        (BROKEN, BROKEN, []),
        (HELD, None, ["ends"]),
        (BROKEN, None, ["ends"]),
        (HELD, BROKEN, ["ends"]),
        (HELD, HELD._replace(terms="every hour"), ["changes"]),
        (None, HELD, ["begins"]),
        (None, BROKEN, ["begins"]),
        (BROKEN, HELD, ["begins"]),
        (BROKEN, PAUSED, ["ends"]),
        (PAUSED, PAUSED, []),
        (PAUSED, BROKEN, ["begins"]),
        (None, AWAITED, []),
        (AWAITED, None, []),
        (HELD, AWAITED, ["ends"]),
        (AWAITED, HELD, ["begins"]),
    ],
)
def test_the_outcome_of_a_promise(before, after, outcomes):
    effects = list(of_promises(WEB, filter(None, [before]), filter(None, [after])))
    assert [effect["outcome"] for effect in effects] == outcomes
    if after is BROKEN:
        assert all(BROKEN.why in effect["text"] for effect in effects)


def test_a_promise_outlasts_the_rename_of_its_subject():
    before = Promise("start_order", "its start after db", "db", key="2")
    assert list(of_promises(WEB, [before], [before._replace(subject="pg")])) == []

"""``novacron events``."""

from tests.cli.node.test_status import at


def test_a_tasks_progress_is_one_line_for_people_and_each_event_for_scripts(run, node, rest):
    event = {"time": 1.0, "kind": "task", "subject": "1f0c", "name": "web"}
    events = [
        event | {"number": number, "data": {"task": "vm.create", "state": state}}
        for number, state in enumerate(("running", "running", "running", "done"), 1)
    ]
    rest.by_path["/api/v1/events?after=0"] = 200, {"events": events, "next": 4, "lost": False}
    assert run("events", *at(node))[1].count("web") == 2
    assert run("events", "--json", *at(node))[1].count("web") == 4

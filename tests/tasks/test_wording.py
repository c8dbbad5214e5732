"""Every task has a title, whichever release has run it."""

from novacron.tasks.kinds_snapshot import SNAPSHOT
from novacron.tasks.record import Task
from novacron.tasks.titles import title_of
from novacron.tasks.wording import words_of


def test_each_kind_has_a_title_in_words():
    for kind in SNAPSHOT:
        title = title_of(kind, "{web}")
        assert title.split()[0].istitle()
        assert title.split()[0].endswith("ing")
        assert not {".", "_"} & set(title)
        assert "{web}" in title or "cluster" in title
    assert title_of("node.drain", "", "node-a") == "Draining node-a"


def test_a_task_of_a_later_release_keeps_the_title_that_its_node_states():
    task = Task(kind="vm.novel", subject="web").view()
    assert words_of(task)["title"] == "vm.novel of web"
    assert words_of(task | {"title": "Renewing web"})["title"] == "Renewing web"

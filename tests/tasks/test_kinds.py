"""Every kind of task declares its result, and names what it makes or works on."""

from __future__ import annotations

import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path

import pytest
from pydantic import ValidationError

from novacron import responses
from novacron.api.typed_tasks import result_field, with_typed_tasks
from novacron.tasks.events import Events
from novacron.tasks.kinds import is_known, traits_of
from novacron.tasks.record import Task
from novacron.tasks.traits import DERIVED_ID
from tests.architecture.tree import ROOT
from tests.tasks.typed_results import check_result, results_checked
from tools.generate.tasks import task_classes


def test_every_kind_of_task_has_a_type_of_result() -> None:
    fields = map(result_field, task_classes())
    assert sorted(fields) == sorted(responses.TypedResult.__annotations__)


def test_each_id_is_looked_for_in_an_argument_that_exists() -> None:
    for kind, arguments in task_classes().items():
        for declared in (traits_of(kind).resource, traits_of(kind).reads):
            if declared is not None and declared.id_at not in ("", DERIVED_ID):
                found = arguments
                for name in declared.id_at.split("."):
                    found = found.model_fields[name].annotation
                assert found is str or found.__supertype__ is str, kind


@pytest.mark.parametrize("result", [{"id": "1"}, {"id": "1", "name": "web", "colour": "red"}])
def test_a_result_that_departs_from_its_type_fails_its_test(result, monkeypatch) -> None:
    monkeypatch.setattr(
        Events, "publish_task", lambda *_, **named: None
    )  # Hides it from the fixture.
    with pytest.raises(ValidationError, match=r"typed_result\.vm_stop"), results_checked():
        Events().publish_task(Task(kind="vm.stop", state="done", result=result))


def stored_tasks(archive: Path, into: Path) -> list[Task]:
    with tarfile.open(archive) as packed:
        for member in packed:
            if "/vm/state.db" in member.name:
                file = into / member.name.replace("/", "-")
                file.write_bytes(packed.extractfile(member).read())
    found = []
    for file in sorted(into.glob("*.db")):
        with closing(sqlite3.connect(file)) as database:
            rows = database.execute("SELECT body FROM record WHERE kind = 'task'")
            found += [Task.model_validate_json(body) for (body,) in rows]
    return found


@pytest.mark.parametrize("name", ["vms/ca96932b", "vms/3012f1f5", "sites/b6d326f0"])
def test_the_tasks_that_a_release_has_stored_are_typed(name: str, tmp_path: Path) -> None:
    tasks = stored_tasks(ROOT / f"tests/compat/data/{name}.tar.gz", tmp_path)
    assert "vm.create" in {task.kind for task in tasks}
    for task in tasks:
        check_result(task)
        resource = task.view()["resource"]
        assert is_known(task.kind)
        if task.kind.startswith("vm."):
            assert resource["kind"] == "vm"
            assert resource["id"]


TRASHED = {"id": "t", "vm": "web"}
VM = {"id": "1", "name": "web"}
BACKUP = {"backup": {"id": "b", "vm": "web"}}


@pytest.mark.parametrize(
    ("kind", "subject", "result", "resource", "created"),
    [
        ("vm.stop", "web", VM, "vm 1 web", []),
        ("vm.import", "a VM", {"vm": VM}, "vm 1 web", ["vm 1 web"]),
        ("vm.disk.add", "web", VM | {"disk": "data"}, "vm 1 web", ["disk data data"]),
        ("vm.nic.add", "web", VM | {"nic": {"name": "net1"}}, "vm 1 web", ["nic net1 net1"]),
        ("vm.snapshot", "web", VM | {"snapshot": "s"}, "vm 1 web", ["snapshot s s"]),
        ("vm.delete", "web", VM | {"trash": [TRASHED]}, "vm 1 web", ["trash_entry t web"]),
        ("backup.create", "web", BACKUP, "backup b web", ["backup b web"]),
        ("backup.replace", "web", VM | BACKUP, "vm 1 web", []),
        ("backup.verify", "nas", {"backups": 3}, "backup_target nas nas", []),
        ("trash.restore", "old", VM, "vm 1 web", ["vm 1 web"]),
        ("trash.restore", "web", VM | {"snapshot": None}, "vm 1 web", []),
        ("trash.purge", "web", {"entry": "t"}, "trash_entry t web", []),
    ],
)
def test_a_done_task_names_its_resource_and_what_it_has_made(
    kind, subject, result, resource, created
) -> None:
    task = Task(kind=kind, subject=subject, state="done", result=result)
    shown = with_typed_tasks(task.view())
    assert " ".join(shown["resource"].values()) == resource
    assert [" ".join(one.values()) for one in shown["created"]] == created


def test_a_failed_creation_has_made_only_its_trash_entry() -> None:
    task = Task(kind="vm.create", subject="web", state="failed", result={"trash": [TRASHED]})
    shown = with_typed_tasks(task.view())
    assert shown["created"] == [{"kind": "trash_entry", "id": "t", "name": "web"}]
    assert shown["typed_result"] is None


def test_an_event_does_not_name_a_vm_of_another_project() -> None:
    events = Events()
    result = {"id": "1", "name": "blog_web"}
    events.publish_task(Task(kind="trash.restore", subject="shop_web", state="done", result=result))
    [event] = events.since(0, None, None)
    assert with_typed_tasks(event.view())["resource"] is None

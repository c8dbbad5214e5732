"""What the filters do with responses that nodes with stopped VMs never give."""

from __future__ import annotations

import pytest

from novacron.api.operations.operation import access_of
from novacron.api.operations.vms import VmOperations
from novacron.api.projects.views import VIEWS, without_other_projects
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.host.ports import check_ports
from novacron.orchestration.storage.images.local import ImageInUseError
from novacron.security import Principal, Role
from novacron.security.access import token_policy
from novacron.security.access.scope import ProjectScope
from novacron.tasks.visibility import allows_task, lists_task
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Nic, Publish, Vm


def scope_of(*resources: str) -> ProjectScope:
    return ProjectScope.of(Principal("token", "t", Role.VIEWER, resources))


TENANT = scope_of("tenant:acme")._replace(others=frozenset({"shop"}))


def test_a_token_of_tenants_reads_about_the_node_without_other_projects() -> None:
    response = {
        "message": "shop_web, web cannot fail over",
        "reasons": [{"text": "shop_web crashed"}, {"text": "web crashed; see /srv/shop_data"}],
        "nodes": [{"node_id": "a", "vms": [{"name": "shop_db", "id": "1"}, {"name": "db"}]}],
    }
    assert without_other_projects(response, TENANT) == {
        "message": "(a name in another project), web cannot fail over",
        "reasons": [{"text": "web crashed; see /srv/shop_data"}],
        "nodes": [{"node_id": "a", "vms": [{"name": "db"}]}],
    }


def test_a_member_sees_neither_the_process_nor_the_paths_of_a_vm() -> None:
    def responses(vm: dict) -> dict:
        task = {"kind": "vm.create", "subject": "web", "created_at": 1.0, "result": {"vm": vm}}
        return {
            "named": vm,
            "vms": {"vms": [vm], "elsewhere": [vm]},
            "task": task,
            "tasks": {"tasks": [task], "elsewhere": [task]},
        }

    vm = {"name": "web", "pid": 7, "console_log": "/log", "sockets": {"monitor": "/qmp"}}
    hidden = {"name": "web", "pid": None, "console_log": "", "sockets": {"monitor": None}}
    for view, response in responses(vm).items():
        assert VIEWS[view](response, scope_of("project:default")) == responses(hidden)[view]
        assert VIEWS[view](response, TENANT) == response


def test_a_member_gets_only_the_alerts_about_their_vms() -> None:
    alerts = [{"labels": labels} for labels in ({"vm": "shop_web"}, {"vm": "web"}, {"pool": "a"})]
    response = {"alerts": alerts, "receivers": [{"target": "ops@example.org"}], "problems": []}
    shown = VIEWS["alerts"](response, scope_of("project:shop"))
    assert shown == {"alerts": alerts[:1], "receivers": [], "problems": []}
    assert VIEWS["alerts"](response, TENANT) == response | {"alerts": alerts[1:]}


@pytest.mark.parametrize(
    ("kind", "subject"),
    [
        ("node.drain", "shop_1"),
        ("backup.restore_all", "vault"),
        ("source.import", "old"),
        ("ml.train", "x"),
        ("backup.verify", "target vault"),
        ("trash.purge", "orphaned files"),
    ],
)
def test_the_tasks_of_the_cluster_are_not_those_of_default(kind: str, subject: str) -> None:
    assert lists_task(TENANT, kind, subject)
    assert not allows_task(scope_of("project:default", "project:shop"), kind, subject)
    assert allows_task(scope_of("project:default"), "vm.start", "web")


def test_only_an_underscore_in_a_name_leads_an_administrator_into_the_guard() -> None:
    access, admin = access_of(VmOperations.create), Principal("token", "t", Role.ADMIN)
    plain = {"name": "web", "user_data": "ssh_keys: []", "nics": [{"network": "lan"}]}
    assert not access.needs_guard(admin, CreateVm(**plain))
    for change in {"name": "shop_web"}, {"nics": [{"network": "shop_lan"}]}, {"near": ["shop_db"]}:
        assert access.needs_guard(admin, CreateVm(**plain | change))


def test_an_image_names_only_its_own_projects_users() -> None:
    users = ["blog_db (a)", "the replica of shop_web (node_2)", "trash entry 1f0c of web"]
    error = ImageInUseError.from_users("shop_base", users)
    assert error.what == f"image shop_base is in use by VMs of other projects, {users[1]}"


async def test_a_port_is_not_said_to_be_that_of_another_projects_vm() -> None:
    nics = (Nic(mac="52:54:00:00:00:01", publish=(Publish(host_port=8080, guest_port=80),)),)
    web, db = (Vm(name=name, memory_bytes=1, nics=nics) for name in ("shop_web", "blog_db"))
    with pytest.raises(VmConflictError, match="in use by a VM of another project") as caught:
        await check_ports(web, [db])
    assert "blog" not in str(caught.value)


def test_a_release_without_projects_cannot_match_their_tokens() -> None:
    token, created = token_policy.new_token("ncs", "ci", "viewer", None, ["project:shop"], 0.0)
    plain_hash = token_policy.hash_token(created.secret)
    assert token.hash != plain_hash
    assert token.match_secret(plain_hash, 0.0) == "current"

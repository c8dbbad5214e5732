"""The module and the inventory, in real Ansible and before a real node whose VMs stay stopped."""

from __future__ import annotations

import json
import shutil
import socket

import pytest
import yaml

from guest.node import running
from tests.integration.node_process import PATIENT_BOOT
from tests.integrations.ansible.controller import COLLECTION, Ansible

pytestmark = pytest.mark.slow

VM = {"state": "stopped", "memory": "64M", "disks": {"root": {"size": "1M"}}}
USER_DATA = "#cloud-config\npassword: hunter2\n"
TEMPLATE = "größe 🙂 {{ 6 * 7 }} {% raw %} $HOME"
SETTINGS = {
    **{name.removeprefix("NOVACRON_"): value for name, value in PATIENT_BOOT.items()},
    "vm__accelerator": "tcg",
    "vm__reserved_disk_bytes": "0",
    "resources__enforce": "warn",
    "resources__disk_reserve_bytes": "0",
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running(tmp_path_factory.mktemp("node"), **SETTINGS) as node:
        yield node


@pytest.fixture(scope="module")
def ansible(tmp_path_factory, node):
    ansible = Ansible(tmp_path_factory.mktemp("home"), node.environment)
    ansible.install()
    return ansible


def apply(*, check_mode=False, fails=False, **arguments):
    return {"novacron.cluster.apply": arguments, "check_mode": check_mode, "ignore_errors": fails}


def changes(result):
    assert result["changed"] == bool(result["changes"])
    return [(one["action"], one["name"], one["done"]) for one in result["changes"]]


@pytest.mark.parametrize(
    ("kind", "name"), [("module", "apply"), ("inventory", "vms"), ("connection", "agent")]
)
def test_ansible_doc_renders_each_plugin(ansible, kind, name):
    assert "token_file" in ansible.run("ansible-doc", "-t", kind, f"novacron.cluster.{name}")
    assert "WARNING" not in ansible.output


def test_ansible_lint_passes(ansible):
    # It writes a cache beside what it checks.
    copy = shutil.copytree(COLLECTION, ansible.home / "linted")
    ansible.run("env", "--chdir", str(copy), "ansible-lint", "--offline")


def test_a_member_checks_applies_and_prunes_and_no_secret_shows(ansible, node):
    node.command("project", "create", "shop")
    create = ("token", "create", "ci", "--role", "operator", "--project", "shop")
    node.command(*create, "--output", str(ansible.home / "shop.token"))
    token = (ansible.home / "shop.token").read_text().strip()
    (ansible.home / "vault.json").write_text(json.dumps({"token": token, "data": USER_DATA}))
    spy = ansible.home / "spy"
    spy.write_text(f'#!/bin/sh\necho "$@" >>{ansible.home}/arguments\nexec novacron "$@"\n')
    spy.chmod(0o700)
    member = {"token": "{{ token }}", "address": node.page, "executable": str(spy)}
    web = VM | {"user_data": "{{ data }}"}
    first = {"name": "shop", "vms": {"web": web, "db": VM | {"autostart": "always"}}}
    second = {"name": "shop", "vms": {"web": web | {"memory": "128M"}}}
    results = ansible.play(
        {
            "checked": apply(definition=first, check_mode=True, **member),
            "created": apply(definition=first, **member),
            "again": apply(definition=first, **member),
            "warned": apply(definition=second, prune=True, check_mode=True, **member),
            "pruned": apply(definition=second, prune=True, **member),
        },
        *("--diff", "-vvv", "-e", "@vault.json"),
    )
    assert changes(results["checked"]) == [("create", f"shop_{n}", False) for n in ("web", "db")]
    assert changes(results["created"]) == [("create", f"shop_{n}", True) for n in ("web", "db")]
    assert changes(results["again"]) == []
    assert [one["name"] for one in results["again"]["resources"]] == ["shop_web", "shop_db"]
    [loss] = results["warned"]["resources"][0]["losses"]
    assert "shop_db loses" in loss
    assert f"[WARNING]: {loss}" in ansible.output
    assert changes(results["pruned"]) == [("delete", "shop_db", True), ("update", "shop_web", True)]
    assert "~ VM shop_web\n    memory: 64M -> 128M\n" in ansible.output
    assert "user_data: (not shown)" in ansible.output
    shown = ansible.output + json.dumps(results) + (ansible.home / "arguments").read_text()
    assert "hunter2" not in shown
    assert token not in shown
    assert "hunter2" in node.command("vm", "show", "shop_web", "--yaml")


def test_a_failed_task_says_why_and_whether_it_has_changed_anything(ansible, node):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        blocked = VM | {"state": "running", "publish": f"127.0.0.1:{taken.getsockname()[1]}:80"}
        # No plan foresees that QEMU refuses this kernel, so the VM is created, but not started.
        (kernel := ansible.home / "broken").write_bytes(b"x" * 1024)
        node.command("image", "import", str(kernel), "--kind", "boot", "--name", "broken")
        broken = VM | {"state": "running", "kernel": "broken"}
        site = {"projects": {"other": {}}, "vms": {"blocked": broken, "later": VM}}
        (ansible.home / "site.yaml").write_text(yaml.dump(site))
        invalid = {"vms": {"a": VM | {"cpus": "many"}, "b": VM | {"user_data": "key: hunter2"}}}
        results = ansible.play(
            {
                "refused": apply(definition={"vms": {"blocked": blocked}}, fails=True),
                "midway": apply(path="site.yaml", fails=True),
                "at_once": apply(path="site.yaml", fails=True),
                "invalid": apply(definition=invalid, fails=True),
                "no_token": apply(definition="vms: {}", token="", fails=True),
                "no_command": apply(path="site.yaml", executable="./absent", fails=True),
            }
        )
    assert all(one["failed"] for one in results.values())
    assert changes(results.pop("midway")) == [
        ("create", "other", True),
        ("create", "blocked", False),
    ]
    assert not any(map(changes, results.values()))
    assert "nothing was changed" in results["refused"]["msg"]
    assert "stopped at VM blocked" in results["at_once"]["msg"]
    assert "definition.vms.a.cpus: " in results["invalid"]["msg"]
    assert "definition.vms.b.user_data: " in results["invalid"]["msg"]
    assert "hunter2" not in ansible.output
    assert "the file is empty" in results["no_token"]["msg"]
    assert "cannot find the command ./absent" in results["no_command"]["msg"]


def test_the_inventory_constructs_groups_and_a_vms_text_stays_text(ansible, node):
    (folder := ansible.home / "inventory").mkdir()
    (folder / "token").write_text((node.data / "secrets/admin.token").read_text())
    source = {
        "plugin": "novacron.cluster.vms",
        "address": node.page,
        "token_file": "token",
        "tags": ["eu-west"],
        "strict": True,
        "compose": {"label": "novacron_description ~ '!'", "twice": "label ~ '!'"},
        "groups": {"tiny": "novacron_memory_bytes < 2 ** 30", "large": "novacron_cpus > 8"},
        "keyed_groups": [{"key": "novacron_tags", "prefix": "is"}],
    }
    (folder / "novacron.yaml").write_text(json.dumps(source))
    texts = VM | {"tags": ["eu-west"], "description": TEMPLATE}
    # Ansible evaluates no template in what a lookup has read.
    (ansible.home / "texts.json").write_text(
        json.dumps({"vms": {"texts": texts, "other": VM}}, ensure_ascii=False)
    )
    host = "hostvars['texts']"
    results = ansible.play(
        {
            "created": apply(definition="{{ lookup('file', 'texts.json') | from_json }}"),
            "refreshed": {"meta": "refresh_inventory"},
            "hosts": {"debug": {"msg": "{{ groups['novacron'] }}"}},
            "groups": {"debug": {"msg": f"{{{{ {host}.group_names }}}}"}},
            "texts": {
                "debug": {
                    "msg": [
                        f"{{{{ {host}.{name} }}}}"
                        for name in ("novacron_description", "label", "twice")
                    ]
                }
            },
        },
        inventory="inventory/novacron.yaml",
    )
    assert results["hosts"]["msg"] == ["texts"]
    groups = {name for name in results["groups"]["msg"] if not name.startswith("node_")}
    assert groups == {"novacron", "state_stopped", "tag_eu_west", "tiny", "is_eu_west"}
    assert results["texts"]["msg"] == [TEMPLATE, f"{TEMPLATE}!", f"{TEMPLATE}!!"]

    (folder / "token").write_text("nc_wrong")
    listing = ("ansible-inventory", "-i", "inventory/novacron.yaml", "--list")
    ansible.run("env", "ANSIBLE_INVENTORY_UNPARSED_FAILED=true", *listing, status=1)
    assert "novacron: the node refused" in " ".join(ansible.output.split())

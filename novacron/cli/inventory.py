"""``novacron inventory``: the cluster's VMs as an Ansible inventory."""

from __future__ import annotations

import argparse
import re
import shlex
from collections import Counter
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from novacron.cli.client import client_for
from novacron.cli.cluster_wide import warn
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.current_project import Shorten, shortener
from novacron.cli.options import flag, one_of, option
from novacron.cli.output.result import prints_json
from novacron.cli.output.tables import as_json
from novacron.cli.vm.access import ssh_options
from novacron.cli.vm.selection import TAG_FILTER, with_tags
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of

if TYPE_CHECKING:
    from novacron import responses

_FIELDS = (
    "id",
    "name",
    "project",
    "node",
    "state",
    "description",
    "tags",
    "image",
    "addresses",
    "cpus",
    "memory_bytes",
)


class _Unsafe(str):
    """Ansible's word for text that it must not evaluate as a template."""


def print_inventory(args: argparse.Namespace) -> int:
    client = client_for(args)
    listing: responses.ClusterVms = client.get("cluster/vms")
    for node in listing["nodes"]:
        if node["status"] != "up":
            warn(f"novacron: warning: the VMs of {node['name']} may be missing: {node['why']}")
    vms = [*listing["vms"], *listing["elsewhere"]]
    uses = Counter(vm["name"] for vm in vms)
    short = shortener(client, uses)
    hosts: dict[str, Any] = {}
    groups: dict[str, list[str]] = {"novacron": []}
    for vm in sorted(with_tags(vms, args.tags), key=lambda vm: vm["name"]):
        name = short(vm["name"])
        # Plays for localhost mean Ansible's own host.
        is_ambiguous = uses[vm["name"]] > 1 or name in (
            "localhost",
            "127.0.0.1",
            "all",
            "ungrouped",
            "novacron",
        )
        name = f"{name}_{vm['id'][:8]}" if is_ambiguous else name
        hosts[name] = _variables(args, vm)
        for group in _groups(vm, short):
            groups.setdefault(group, []).append(name)
    if not (args.list or prints_json(args) or args.host):
        print(_as_yaml(hosts, groups), end="")
        return 0
    hosts = _marked(hosts, lambda text: {"__ansible_unsafe": text})
    listed = {group: {"hosts": names} for group, names in groups.items()}
    print(
        as_json(hosts.get(args.host, {}) if args.host else {**listed, "_meta": {"hostvars": hosts}})
    )
    return 0


def _groups(vm: responses.VmSummary, short: Shorten) -> list[str]:
    names = ["novacron", f"state_{vm['state']}", f"node_{vm['node']}"]
    names += [f"tag_{name}" for name in vm.get("tags", ())]
    names += [f"network_{short(name)}" for name in vm.get("networks", ())]
    if (project := project_of(vm["name"])) != DEFAULT_PROJECT:
        names.append(f"project_{project}")
    return [*dict.fromkeys(re.sub("[^a-z0-9]", "_", name.lower()) for name in names)]


def _variables(args: argparse.Namespace, vm: responses.VmSummary) -> dict[str, Any]:
    options = [word for pair in ssh_options(args, vm).items() for word in ("-o", "=".join(pair))]
    fields: Mapping[str, object] = vm
    return {
        # Ansible shares connections by this value, and two clusters may both have a VM web.
        "ansible_host": vm["id"],
        # Has the guessed user too: as ansible_user, it would override a playbook's choice.
        "ansible_ssh_common_args": shlex.join(options),
        **{f"novacron_{name}": fields[name] for name in _FIELDS if name in fields},
    }


def _marked(value: Any, mark: Callable[[str], Any]) -> Any:
    """Mark all text but plain words, so that a description cannot run commands on Ansible's host."""
    if isinstance(value, Mapping):
        return {name: _marked(one, mark) for name, one in value.items()}
    if isinstance(value, list):
        return [_marked(one, mark) for one in value]
    return (
        mark(value)
        if isinstance(value, str) and not re.fullmatch(r"[\w .,:/+~=-]*", value)
        else value
    )


def _as_yaml(hosts: Mapping[str, Any], groups: Mapping[str, list[str]]) -> str:
    import yaml

    class Dumper(yaml.SafeDumper):
        pass

    Dumper.add_representer(
        _Unsafe, lambda dumper, text: dumper.represent_scalar("!unsafe", str(text), '"')
    )
    document = {group: {"hosts": dict.fromkeys(names)} for group, names in groups.items()}
    document["novacron"]["hosts"] = _marked(hosts, _Unsafe)
    return yaml.dump(document, Dumper=Dumper, sort_keys=False, width=4096)


COMMANDS = [
    Command(
        "inventory - Print the VMs as an Ansible inventory",
        'Print the VMs of all nodes as a YAML inventory, in the groups novacron, tag_TAG, node_NODE,\nnetwork_NETWORK, project_PROJECT and state_STATE; - and dots become _. Ansible connects as\n`novacron vm ssh` does. For a dynamic inventory, give Ansible a script that runs:\nnovacron inventory "$@"',
        {"novacron inventory > hosts.yaml": "then: ansible -i hosts.yaml tag_prod -m ping"},
        print_inventory,
        TAG_FILTER,
        one_of(
            flag("--list", "print an inventory script's JSON, as --json does"),
            option("--host VM", "print one VM's variables as JSON"),
        ),
        reach=CONNECTED_NODE,
    )
]

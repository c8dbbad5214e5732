"""The inventory plugin around ``novacron inventory``."""

from __future__ import annotations

DOCUMENTATION = r"""
name: vms
short_description: The VMs of a NovaCron cluster
version_added: 0.2.0
author: The NovaCron authors
description:
  - Lists the VMs of all nodes, in the groups C(novacron), C(tag_TAG), C(node_NODE), C(network_NETWORK),
    C(project_PROJECT) and C(state_STATE).
  - Each host has the variables C(novacron_id), C(novacron_name), C(novacron_project), C(novacron_node),
    C(novacron_state), C(novacron_description), C(novacron_tags), C(novacron_image),
    C(novacron_addresses), C(novacron_cpus) and C(novacron_memory_bytes). Their text is never evaluated
    as a template, and neither is what I(compose) makes of it.
  - The name of the inventory file must end with C(novacron.yaml) or C(novacron.yml). Relative paths
    in it start at its directory.
extends_documentation_fragment: [constructed, novacron.cluster.cluster]
options:
  plugin:
    description: The name of this plugin.
    type: str
    required: true
    choices: [novacron.cluster.vms]
  tags:
    description: List only the VMs that have one of these tags.
    type: list
    elements: str
    default: []
  connection:
    description:
      - How Ansible reaches the guests. Neither way needs a published port.
      - C(ssh) goes through the node, as C(novacron vm ssh) does.
      - C(agent) uses the connection plugin C(novacron.cluster.agent).
    type: str
    choices: [ssh, agent]
    default: ssh
"""

EXAMPLES = r"""
# prod.novacron.yaml
plugin: novacron.cluster.vms
context: prod
keyed_groups:
  - {key: novacron_image, prefix: image}
groups:
  large: novacron_cpus >= 8
compose:
  memory_mib: novacron_memory_bytes // 1048576
"""

import json
import os
import subprocess
from typing import Any

from ansible.errors import AnsibleParserError
from ansible.plugins.inventory import BaseInventoryPlugin, Constructable

from ..module_utils.command_line import CLUSTER_OPTIONS, MissingCommandError, command_line

try:
    from ansible.template import trust_as_template  # noqa: F401
except ImportError:
    from ansible.utils.unsafe_proxy import wrap_var as as_text
else:

    def as_text(value: Any) -> Any:
        """From ansible-core 2.19 on, only text that is marked as trusted is a template."""
        return value


class InventoryModule(BaseInventoryPlugin, Constructable):
    NAME = "novacron.cluster.vms"

    def verify_file(self, path: str) -> bool:
        return super().verify_file(path) and path.endswith(("novacron.yaml", "novacron.yml"))

    def parse(self, inventory: Any, loader: Any, path: str, cache: bool = True) -> None:
        super().parse(inventory, loader, path, cache)
        options = self._cluster_options(self._read_config_data(path), path)
        groups = self._read_inventory(options)
        # Also with SSH, so that a play can choose the agent and reach the same cluster.
        shared = {f"ansible_novacron_{name}": value for name, value in options.items() if value}
        if self.get_option("connection") == "agent":
            shared["ansible_connection"] = "novacron.cluster.agent"
        hosts = groups.pop("_meta")["hostvars"]
        for group, members in groups.items():
            inventory.add_group(group)
            for host in members["hosts"]:
                inventory.add_host(host, group)
        for host, variables in hosts.items():
            self._set_variables(host, shared | variables)
            self._construct(host)

    def _cluster_options(self, written: dict[str, Any], path: str) -> dict[str, Any]:
        options = {name: self.get_option(name) for name in (*CLUSTER_OPTIONS, "executable")}
        directory = os.path.dirname(os.path.abspath(path))
        for name in filter(written.get, ("token_file", "ca_file")):
            given = os.path.expanduser(os.path.expandvars(written[name]))
            options[name] = os.path.join(directory, given)
        if os.sep in (executable := os.path.expanduser(options["executable"])):
            options["executable"] = os.path.join(directory, executable)
        return options

    def _read_inventory(self, options: dict[str, Any]) -> dict[str, Any]:
        tags = (f"--tag={tag}" for tag in self.get_option("tags"))
        try:
            command = command_line(options, "inventory", "--list", *tags)
        except MissingCommandError as missing:
            raise AnsibleParserError(str(missing)) from None
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True)
        said = done.stderr.decode(errors="replace").strip()
        if done.returncode != 0:
            raise AnsibleParserError(said or f"novacron ended with status {done.returncode}")
        for line in said.splitlines():
            self.display.warning(line)
        return json.loads(done.stdout, object_hook=lambda one: one.get("__ansible_unsafe", one))

    def _set_variables(self, host: str, variables: dict[str, Any]) -> None:
        for name, value in variables.items():
            self.inventory.set_variable(host, name, as_text(value))

    def _construct(self, host: str) -> None:
        strict, compose = self.get_option("strict"), self.get_option("compose") or {}
        found = self.inventory.get_host(host)
        for name, expression in compose.items():
            self._set_composite_vars({name: expression}, found.get_vars(), host, strict)
            if name in found.vars:
                self._set_variables(host, {name: found.vars[name]})
        self._add_host_to_composed_groups(self.get_option("groups"), {}, host, strict)
        self._add_host_to_keyed_groups(self.get_option("keyed_groups"), {}, host, strict)

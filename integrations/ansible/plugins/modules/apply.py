#!/usr/bin/python
"""The module around ``novacron apply``."""

from __future__ import annotations

DOCUMENTATION = r"""
module: apply
short_description: Make a NovaCron cluster match a definition
version_added: 0.2.0
author: The NovaCron authors
description:
  - Creates and changes VMs, guest networks, backup schedules, projects and copies at a second site
    with C(novacron apply). The whole definition is checked before anything changes.
  - A key that the definition omits keeps its value. A VM is started unless it has the state
    C(stopped), but a running VM is never restarted.
  - If a change fails, the earlier ones stay, and the failed task reports C(changed) if there were any.
    Running it again continues.
extends_documentation_fragment: [novacron.cluster.cluster]
options:
  definition:
    description:
      - What an apply file would hold, as a dictionary or as YAML text. Give either this or I(path).
      - Quote times such as C("22:00"), ports such as C("2222:22"), and C("on") and C("off"), which
        Ansible otherwise reads as numbers and booleans.
      - It is never logged, because user data may hold secrets.
    type: raw
  path:
    description:
      - An apply file on the host that runs the module. Files that it names are found beside it.
    type: path
  prune:
    description:
      - Delete, without asking, what was created under the definition's C(name) and is no longer listed.
        Disks go to the trash.
    type: bool
    default: false
  recreate:
    description: VMs to create anew, although they were renamed or are at another site.
    type: list
    elements: str
    default: []
  token:
    description:
      - An API token, in place of I(token_file). It reaches C(novacron) in a private temporary file.
    type: str
attributes:
  check_mode:
    description: Checks the definition against the cluster, and reports what would change.
    support: full
  diff_mode:
    description: Shows the differences as C(novacron apply) does, without user data and SSH keys.
    support: full
notes:
  - The reference of the apply file in the manual lists every key of a definition.
"""

EXAMPLES = r"""
- name: Declare the shop's VMs, and delete those that are no longer listed
  novacron.cluster.apply:
    context: prod
    prune: true
    definition:
      name: shop
      networks:
        backend: {subnets: [10.20.0.0/24]}
      vms:
        db:
          image: debian/13
          memory: 2G
          nics: [backend]
          ssh_keys: ["{{ lookup('file', '~/.ssh/id_ed25519.pub') }}"]
  delegate_to: localhost

- name: Apply a file with a member's token
  novacron.cluster.apply:
    path: "{{ playbook_dir }}/site.yaml"
    address: node-a.example.org
    ca_file: "{{ playbook_dir }}/ca.pem"
    token: "{{ vault_novacron_token }}"
    project: shop
  delegate_to: localhost
"""

RETURN = r"""
resources:
  description: All that the definition lists, and what it has created and no longer lists.
  returned: always
  type: list
  elements: dict
  contains:
    kind:
      description: The kind, such as C(VM), C(network), C(backup schedule) or C(project).
      type: str
    name:
      description: The full name, which begins with the project unless that is C(default).
      type: str
    action:
      description: What it needed, which is C(create), C(update), C(delete) or C(none).
      type: str
    differences:
      description: A line for each value that differed.
      type: list
      elements: str
    refused:
      description: The differences that cannot be applied, with the reasons. Any of them fails the task.
      type: list
      elements: str
    notes:
      description: Remarks, such as that a change waits for a restart.
      type: list
      elements: str
    losses:
      description: What VMs lose by the action, such as their backups. Each is also a warning of the task.
      type: list
      elements: str
    plan:
      description: The nodes' whole plan of the action, if they have made one.
      type: dict
    begun:
      description: Whether a part of the action has taken effect, or may have.
      type: bool
    done:
      description: Whether the action is complete. Always false in check mode.
      type: bool
changes:
  description: Those of I(resources) that were changed, even in part; in check mode, that would be.
  returned: always
  type: list
  elements: dict
  sample:
    - {kind: VM, name: db, action: update, differences: ["memory: 2G -> 3G"], refused: [],
       notes: ["from the next restart: memory"], begun: true, done: true}
"""

import json
import os
import re
import tempfile
from typing import Any

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.command_line import MissingCommandError, command_line
from ..module_utils.definition import Definition

ARGUMENTS = {
    "definition": {"type": "raw", "no_log": True},
    "path": {"type": "path"},
    "prune": {"type": "bool", "default": False},
    "recreate": {"type": "list", "elements": "str", "default": []},
    "context": {"type": "str"},
    "address": {"type": "str"},
    "token": {"type": "str", "no_log": True},
    "token_file": {"type": "path", "no_log": False},
    "ca_file": {"type": "path"},
    "project": {"type": "str"},
    "executable": {"type": "str", "default": "novacron"},
}
_SIGNS = {"create": "+", "update": "~", "delete": "-"}
_ORDERLY_EXITS = (0, 1, 2, 78)
"""After these, ``novacron apply`` has printed a result if it had begun to change anything."""


def _take_definition(module: AnsibleModule) -> Definition | None:
    """Keep the definition out of the result, but not each of its words, as ``no_log`` would."""
    value = module.params["definition"]
    if value is None:
        return None
    if not isinstance(value, (dict, str)):
        module.fail_json(msg="definition must be a dictionary, or the text of an apply file")
    module.params["definition"] = "NOT_LOGGED"
    module.no_log_values.intersection_update({module.params["token"]})
    return Definition(value)


def _run_apply(module: AnsibleModule, definition: Definition | None) -> tuple[int, str, str]:
    options = dict(module.params)
    words = ["apply", "-" if definition else os.path.abspath(options["path"]), "--json"]
    words += ["--dry-run"] if module.check_mode else []
    words += ["--prune", "--yes"] if options["prune"] else []
    words += [f"--recreate={name}" for name in options["recreate"]]
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=module.tmpdir) as token_file:
        # An empty token is refused there, and must not fall back to the local administrator's.
        if options["token"] is not None:
            token_file.write(options["token"])
            token_file.flush()
            options["token_file"] = token_file.name
        return module.run_command(
            command_line(options, *words),
            data=f"{definition.text}\n".encode() if definition else None,
            binary_data=True,
            expand_user_and_vars=False,
        )


def _has_changed(resource: dict[str, Any], check_mode: bool) -> bool:
    is_due = resource["action"] != "none"
    # An earlier release does not say whether it had begun.
    return is_due and (check_mode or resource["done"] or resource.get("begun", True))


def _as_diff(resource: dict[str, Any]) -> str:
    lines = [
        f"{_SIGNS.get(resource['action'], '!')} {resource['kind']} {resource['name']}",
        *resource["differences"],
        *(f"! {text}" for text in resource["refused"]),
        *(f"({text})" for text in resource["notes"]),
    ]
    return "\n    ".join(lines) + "\n"


def _without_user_data(error: str) -> str:
    """The error about user data of an unknown kind quotes their beginning."""
    return re.sub(r"(does not recognise the first line) (['\"]).*\2", r"\1", error)


def main() -> None:
    module = AnsibleModule(
        ARGUMENTS,
        required_one_of=[("definition", "path")],
        mutually_exclusive=[("definition", "path"), ("token", "token_file")],
        supports_check_mode=True,
    )
    definition = _take_definition(module)
    if definition is None and not module.params["path"]:
        module.fail_json(msg="give a definition or a path; both are empty")
    try:
        status, output, error = _run_apply(module, definition)
    except MissingCommandError as missing:
        module.fail_json(msg=str(missing), changed=False, resources=[], changes=[])
    error = _without_user_data(definition.explain(error) if definition else error).strip()
    try:
        resources = json.loads(output)["items"]
    except (ValueError, KeyError, TypeError):
        module.fail_json(
            msg=error or f"novacron apply ended with status {status}, and printed no result",
            changed=not module.check_mode and status not in _ORDERLY_EXITS,
            resources=[],
            changes=[],
        )
    changes = [one for one in resources if _has_changed(one, module.check_mode)]
    result = {"changed": bool(changes), "resources": resources, "changes": changes}
    if module._diff:
        shown = (one for one in resources if one["refused"] or _has_changed(one, module.check_mode))
        result["diff"] = {"prepared": "".join(map(_as_diff, shown))}
    if status != 0:
        module.fail_json(msg=error or f"novacron apply ended with status {status}", **result)
    # A real run has printed them itself, and an earlier release knows none.
    for resource in resources if module.check_mode else ():
        for loss in resource.get("losses", ()):
            module.warn(loss)
    for line in error.splitlines():
        module.warn(line)
    module.exit_json(**result)


if __name__ == "__main__":
    main()

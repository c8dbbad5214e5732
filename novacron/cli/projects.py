"""``novacron project``: manage projects and their quotas."""

from __future__ import annotations

import argparse
import contextlib
import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from novacron.cli.calls import Call, quote_segment
from novacron.cli.client import client_for
from novacron.cli.client_errors import NodeBusyError, ResourceMissingError
from novacron.cli.command import POLLED, Command, Group
from novacron.cli.options import DRY_RUN, argument, option, section, together
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.people.users import GRANT, REVOKE
from novacron.cli.project_selection import parse_project
from novacron.cli.sizes import parse_disk_size, parse_memory
from novacron.cli.stored import ArgumentError
from novacron.parsing.text import format_size
from novacron.vm.settings import DEFAULT_CPU_SHARES, MAX_CPU_SHARES

if TYPE_CHECKING:
    from novacron import responses

NO_LIMIT: Final = -1
HOST_ACCESS: Final = (
    "bridges",
    "downloads",
    "host-cpu",
    "loopback",
    "pci",
    "ports",
    "spoofing",
    "user-network",
)
DELETE_BACKUPS: Final = "delete-backups"
"""A permission that is only ever given by name: ``all`` leaves it out."""
_LIMITS: Final = ("vms", "cpus", "memory_bytes", "disk_bytes")


def parse_count(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise argparse.ArgumentTypeError(f"invalid limit {text!r}: use a whole number, or none")
    return int(text)


def limit_parser(parse: Callable[[str], int]) -> Callable[[str], int]:
    def parse_limit(text: str) -> int:
        typed = text.strip()
        if typed.lower() in ("none", "unlimited"):
            return NO_LIMIT
        return 0 if typed == "0" else parse(typed)

    return parse_limit


def parse_max_cpu_shares(text: str) -> int:
    typed = text.strip().lower()
    if (named := {"default": 0, "none": MAX_CPU_SHARES}.get(typed)) is not None:
        return named
    if re.fullmatch(r"[0-9]{1,5}", typed) and DEFAULT_CPU_SHARES <= int(typed) <= MAX_CPU_SHARES:
        return int(typed)
    raise argparse.ArgumentTypeError(
        f"invalid limit {text!r}: use a number from {DEFAULT_CPU_SHARES} to {MAX_CPU_SHARES}, none or default"
    )


def _parse_names(text: str) -> list[str]:
    return text.replace(",", " ").split()


def parse_access(text: str) -> list[str]:
    names = _parse_names(text.lower().replace("_", "-"))
    if unknown := [
        one for one in names if one not in (*HOST_ACCESS, DELETE_BACKUPS, "all", "none")
    ]:
        raise argparse.ArgumentTypeError(
            f"unknown permission {unknown[0]!r}: use {', '.join(HOST_ACCESS)}, {DELETE_BACKUPS}, all or none"
        )
    if "all" in names:
        return [*HOST_ACCESS, *{DELETE_BACKUPS}.intersection(names)]
    return names


def _settings(args: argparse.Namespace) -> dict[str, object]:
    found: dict[str, object] = {
        name: vars(args)[name] for name in ("description", "max_cpu_shares", *_LIMITS)
    }
    for field, empty in {
        "pools": "all",
        "networks": "none",
        "images": "none",
        "allows": "none",
    }.items():
        if (lists := vars(args)[field]) is not None:
            names = [name for one in lists for name in one]
            found[field] = [name for name in names if name.lower() != empty]
            if not names or (found[field] and found[field] != names):
                flag = "--allow" if field == "allows" else f"--{field}"
                raise ArgumentError(f"invalid {flag}", why=f"it takes either names, or {empty}")
    return {name: value for name, value in found.items() if value is not None}


def _changes(args: argparse.Namespace) -> dict[str, object]:
    if not (changes := _settings(args)):
        raise ArgumentError(
            f"cannot change project {args.name}",
            why="no setting was given",
            remedy="see `novacron project edit --help`",
        )
    return changes


def _use_against_quota(project: responses.Project) -> dict[str, str]:
    def against(used: int, limit: int | None, show: Callable[[int], str] = str) -> str:
        if limit is None:
            return show(used)
        return f"{show(used)} of {show(limit)}" + (" (exceeded)" if used > limit else "")

    used, quota = project["used"], project["quota"]
    return {
        "vms": against(used["vms"], quota["vms"]),
        "cpus": against(used["cpus"], quota["cpus"]),
        "memory": against(used["memory_bytes"], quota["memory_bytes"], format_size),
        "disk": against(used["disk_bytes"], quota["disk_bytes"], format_size),
    }


def _format_projects(args: argparse.Namespace, response: responses.ProjectList) -> str:
    rows = [
        [one["name"], *_use_against_quota(one).values(), one["description"]]
        for one in response["projects"]
    ]
    columns = ("name", "vms", "cpus", "memory", "disk", "description")
    return table(columns, rows, optional=("description",))


def _format_project(
    project: responses.Project, members: responses.ProjectMembers | None = None
) -> str:
    ways = [one for one in project["allows"] if one != DELETE_BACKUPS]
    shown = {
        "name": project["name"],
        "description": project["description"] or None,
        "created": project["created_at"],
        **_use_against_quota(project),
        "reserved": [f"{one['name']} on {one['node']}" for one in project["reservations"]] or None,
        "max_cpu_shares": project.get("max_cpu_shares") or None,
        "pools": project["pools"] or "all",
        "networks": ["its own", *project["networks"]],
        "images": ["its own", *project["images"]],
        "allows": [
            *(ways or ["no way to the hosts"]),
            *{DELETE_BACKUPS}.intersection(project["allows"]),
        ],
    }
    if members is not None:
        shown["members"] = _with_roles(members["users"]) or "none"
        shown["groups"] = _with_roles(members["groups"]) or None
    return pairs({name: value for name, value in shown.items() if value is not None})


def _with_roles(members: list[responses.ProjectMember]) -> list[str]:
    return [f"{one['name']} ({one['role']})" for one in members]


def show_project(args: argparse.Namespace) -> int:
    client, path = client_for(args), f"projects/{quote_segment(args.name)}"
    project: responses.Project = client.get(path, None)
    members: responses.ProjectMembers | None = None
    # Release b6d326f0 does not list them, nor does a node that is still opening the cluster state.
    with contextlib.suppress(ResourceMissingError, NodeBusyError):
        members = client.get(f"{path}/members")
    document = project if members is None else {**project, "members": members}
    return print_result(args, document, lambda: _format_project(project, members))


def _format_renamed(args: argparse.Namespace, response: responses.ProjectRenamed) -> str:
    done = f"renamed project {args.name} to {cell(response['name'])}, with its settings and roles"
    return "\n".join([done, *map(cell, response["notes"])])


def _format_changed(args: argparse.Namespace, project: responses.Project) -> str:
    return f"changed project {cell(project['name'])}\n{_format_project(project)}"


def _format_deleted(args: argparse.Namespace, response: responses.Deleted) -> str:
    return "\n".join([f"deleted project {args.name}", *map(cell, response.get("notes", ()))])


_PROJECT = argument("NAME", "project name", type=parse_project)
_SETTINGS = together(
    option("--description TEXT", "a note of up to 1000 characters"),
    section(
        "quota (none removes a limit)",
        option("--vms N", "number of VMs, running or not", type=limit_parser(parse_count)),
        option("--cpus N", "vCPUs of all VMs", type=limit_parser(parse_count)),
        option(
            "--memory SIZE",
            "memory of all VMs, such as 128G",
            dest="memory_bytes",
            type=limit_parser(parse_memory),
        ),
        option(
            "--disk SIZE",
            "size of all disks and images, such as 2T",
            dest="disk_bytes",
            type=limit_parser(parse_disk_size),
        ),
    ),
    section(
        "what its VMs may use (a list replaces the previous one)",
        option(
            "--pools POOLS",
            "the only pools for disks and images: fast,bulk, or all",
            action="append",
            type=_parse_names,
        ),
        option(
            "--networks NETWORKS",
            "lans and other projects' networks, by their full names, or none",
            action="append",
            type=_parse_names,
        ),
        option(
            "--images IMAGES",
            "other projects' images, by their full names, or none",
            action="append",
            type=_parse_names,
        ),
        option(
            "--allow WAYS",
            f"ways to reach the hosts: {', '.join(HOST_ACCESS)}; or all, or none. {DELETE_BACKUPS} lets members delete backups, also by retention; all does not include it",
            dest="allows",
            action="append",
            type=parse_access,
        ),
        option(
            "--max-cpu-shares N",
            "the most CPU shares of each VM, from 100 to 10000; none: no limit; default: 100, but none in the project default",
            type=parse_max_cpu_shares,
        ),
    ),
)

COMMANDS = [
    Group(
        "project - Share the cluster among teams",
        "A project has its own VMs, networks and images, a quota, and members who see nothing else.\nEverything that names no project is in the project default.",
        {"novacron project": "show each project's use against its quota"},
        Command(
            "list - List projects",
            "List the projects, with their use against their quota.",
            {"novacron project list --json": ""},
            Call("GET /projects", _format_projects),
            watch=POLLED,
        ),
        Command(
            "show - Show a project",
            "Show a project's use against its quota, what it allows, and who has a role in it.",
            {"novacron project show shop": ""},
            show_project,
            _PROJECT,
        ),
        Command(
            "create - Create a project",
            "Create a project. Without options it has no quota and may use all pools, but only its own\nnetworks, and its VMs cannot reach their hosts.",
            {
                "novacron project create shop --cpus 32 --memory 128G --disk 2T": "",
                "novacron project create lab --pools fast --networks office --allow downloads": "",
            },
            Call(
                "POST /projects",
                "created project {name}",
                lambda args: {"name": args.name, **_settings(args)},
            ),
            _PROJECT,
            _SETTINGS,
        ),
        Command(
            "edit - Change a project's quota, or what it allows",
            "Change a project. Its VMs keep what they have, also above a lowered quota.",
            {
                "novacron project edit shop --cpus 64 --disk none": "raise one limit, remove another",
                "novacron project edit default --vms 100": "",
            },
            Call("PATCH /projects/{name}", _format_changed, _changes),
            _PROJECT,
            _SETTINGS,
            DRY_RUN,
        ),
        Command(
            "rename - Rename an empty project",
            "Rename a project that has no VMs, networks, images, trash, replicas or backup schedules. Its\nsettings and the roles of users and groups stay, and its tokens end. All nodes must be up.",
            {"novacron project rename shop store": ""},
            Call(
                "POST /projects/{name}/rename",
                _format_renamed,
                lambda args: {"name": args.new_name},
            ),
            _PROJECT,
            argument("NEW_NAME", "its new name", type=parse_project),
            DRY_RUN,
        ),
        GRANT,
        REVOKE,
        Command(
            "delete - Delete an empty project",
            "Delete a project that has no VMs, networks, images, trash, replicas or backup schedules.\nIts tokens and grants end, and what it shared is withdrawn. All nodes must be up.",
            {"novacron project delete shop": ""},
            Call("DELETE /projects/{name}", _format_deleted),
            _PROJECT,
            DRY_RUN,
        ),
        default="list",
        synonyms=True,
    )
]

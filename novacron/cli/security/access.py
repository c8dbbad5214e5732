"""``novacron access``: list and test the access control rules."""

from __future__ import annotations

import argparse
import time
from typing import cast

from novacron.cli.command import DATA_DIRECTORY, Command, Group
from novacron.cli.options import argument, one_of, option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import table
from novacron.cli.stored import ArgumentError, StoredNode
from novacron.security.access import resources
from novacron.security.access.policy import RULES, decide
from novacron.security.access.roles import Principal, Role

ROLES = tuple(role.value for role in Role)


def list_access_rules(args: argparse.Namespace) -> int:
    found = [
        {"action": action, **rule._asdict(), "resources": list(rule.resources)}
        for action, rule in sorted(RULES.items())
    ]
    text = table(list(found[0]), [list(entry.values()) for entry in found])
    return print_result(args, {"roles": ROLES, "actions": found}, text)


def check_action_allowed(args: argparse.Namespace) -> int:
    """Print whether the access rules allow a role or token to perform an action."""
    if args.name not in RULES:
        raise ArgumentError(
            f"unknown action {args.name[:64]!r}",
            why="no rule covers the action, so it is always denied",
            remedy="list the actions with `novacron access list`",
        )
    principal = (
        Principal("role", args.role, Role(args.role)) if args.role else _principal_for_token(args)
    )
    concerned = (
        None if args.resource is None else [_parse_resource_option(text) for text in args.resource]
    )
    is_open = resources.is_member(principal.resources) and args.name in _actions_of_members()
    decision = decide(principal, args.name, concerned, open_to_members=is_open)
    lines = [f"{'Allowed' if decision.allowed else 'Denied'}: {decision.why}."]
    if decision.remedy:
        lines.append(f"To be allowed: {decision.remedy}.")
    print_result(args, {**decision._asdict(), "resources": list(principal.resources)}, lines)
    return 0 if decision.allowed else 1


def _actions_of_members() -> set[str]:
    """Return the actions of which some operation is open to the members of projects."""
    from novacron.api.operations import build_table
    from novacron.api.operations.operation import Services
    from novacron.api.websocket.streams import Streams

    no_node = cast(Services, None)  # Only the handlers need one.
    of_streams = (
        row.action for row in Streams(no_node).list_stream_operations() if row.access.is_open
    )
    return {*of_streams, *(row.action for row in build_table(no_node) if row.access.is_open)}


def _principal_for_token(args: argparse.Namespace) -> Principal:
    """Return the identity, role and resources of the active API token named by ``--token``."""
    found = StoredNode(args, change=False).tokens().find_by_id(args.token)
    if found is None:
        raise ArgumentError(
            f"token {args.token[:32]!r} not found",
            why="this node has no token with that id",
            remedy="list tokens with `novacron token list`; for a cluster token, use --role",
        )
    if (state := found.state(time.time())) != "active":
        raise ArgumentError(
            f"token {args.token} has no permissions",
            why=f"the token is {state}",
            remedy="create a new token with `novacron token create`",
        )
    return Principal(
        "token", args.token, found.role, tuple(map(resources.without_stamp, found.resources))
    )


def _parse_resource_option(text: str) -> str:
    """Validate an access check's ``--resource``: ``tenant:NAME`` or ``directory:/PATH``."""
    kind, colon, name = text.partition(":")
    if not colon or kind not in resources.KINDS or not name:
        raise ArgumentError(
            f"invalid resource {text[:80]!r}",
            why=f"expected KIND:NAME, where KIND is one of {', '.join(resources.KINDS)}",
            remedy="use project:NAME, tenant:NAME or directory:/PATH",
        )
    return resources.directory(name) if kind == "directory" else text


COMMANDS = [
    Group(
        "access - List and test the access rules",
        "List and test the access rules. Works without a running node. Anything that the rules do not\nallow is denied, both over REST and between nodes.",
        {
            "novacron access list": "list each action and the roles allowed",
            "novacron access check token.create --role operator": "test one action",
        },
        Command(
            "list - List the access rules",
            "List every action with its minimum role, whether a node certificate may perform it, whether it\nis a change (and so is audited beforehand), and the resource kinds that it is checked against.\nActions that start with amst or trust are requested by peers.",
            {"novacron access list --json": ""},
            list_access_rules,
        ),
        Command(
            "check - Check whether an action is allowed",
            "Check whether a role or token may perform an action, and show the deciding rule. The node's\nown limits, such as dwcp.amst.directories, apply in addition.",
            {
                "novacron access check transfer.start --role operator": "check a role",
                "novacron access check transfer.start --token 5f0c2b9d41e7a836 --resource tenant:acme --resource directory:/srv/acme/a.img": "check a token for a tenant and a file",
            },
            check_action_allowed,
            argument("NAME", "action to check, from `access list`"),
            one_of(
                option("--role", "check this role, without resource restrictions", choices=ROLES),
                option("--token ID", "check the node token with this id"),
                required=True,
            ),
            option(
                "--resource KIND:NAME",
                "target resource, tenant:NAME or directory:/PATH (repeatable)",
                action="append",
            ),
            exit_codes={"0": "allowed", "1": "denied"},
        ),
        reach=DATA_DIRECTORY,
        files={"DATA_DIR/secrets/tokens.json": "roles and resources of tokens, for --token"},
    )
]

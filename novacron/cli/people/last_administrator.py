"""Asks before a change to a user, a group or a source of logins that leaves no administrator."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

from novacron.cli.client import NodeClient, client_for
from novacron.cli.client_errors import NodeRefusedError
from novacron.cli.output.result import can_ask, confirmed
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError

if TYPE_CHECKING:
    from novacron import responses

_AFTERWARDS: Final = "Afterwards, making an administrator needs an admin token, or root on a voter."

_Response = TypeVar("_Response")


def send_or_confirm_lockout(
    args: argparse.Namespace, send: Callable[[bool], _Response]
) -> _Response:
    """Call ``send(force)``; with force only after the node has refused to lock out everybody.

    That takes ``--yes`` or an answer. Nodes of release 290191266 know no force, and never refuse.
    """
    try:
        return send(False)
    except NodeRefusedError as error:
        if error.node_code != "login.last_administrator":
            raise
        question = f"{cell(error.why[:1].upper() + error.why[1:])}. {_AFTERWARDS}\nGo ahead anyway?"
        if not args.yes and not (can_ask(args) and confirmed(question)):
            raise
    return send(True)


def confirm_if_last_administrator(
    args: argparse.Namespace, client: NodeClient, verb: str, *, keeps_groups: bool = False
) -> None:
    """Raise ArgumentError if the caller is ``args.user``, the last administrator, and says no.

    Scripts are not asked. A change that *keeps_groups* leaves the role that a group gives.
    """
    if args.yes or not can_ask(args):
        return
    name = args.user.lower()
    caller: responses.CallerView = client.get("whoami")
    if (caller["kind"], caller["name"], caller.get("cluster_role")) != ("user", name, "admin"):
        return
    users: responses.UserList = client.get("users", "")
    administrators = [one for one in users["users"] if one["cluster_role"] == "admin"]
    if [one["name"] for one in administrators] != [name]:
        return
    if keeps_groups and (own := administrators[0]["groups"]):
        groups: responses.GroupList = client.get("groups", "")
        if any(one["role"] == "admin" and one["name"] in own for one in groups["groups"]):
            return
    if not confirmed(
        f"You are the last user with the role admin. {_AFTERWARDS}\n"
        f"{verb.capitalize()} {cell(name)} anyway?"
    ):
        raise ArgumentError(
            f"did not {verb} {name}",
            why="you are the last administrator",
            remedy="first give another user the role: novacron user edit USER --role admin",
        )


def confirmed_group_change(args: argparse.Namespace) -> dict[str, object]:
    """Return the request of ``group map``, or of ``group unmap``, which has no ``args.role``.

    Raise ArgumentError if it leaves no administrator, and the caller, who is one, says no.
    """
    role = getattr(args, "role", None)
    if not args.yes and can_ask(args) and _leaves_no_administrator(args, role):
        verb = "map" if role else "unmap"
        if not confirmed(
            f"This takes the role admin from you, and no other user keeps it. {_AFTERWARDS}\n"
            f"{verb.capitalize()} {cell(args.group)} anyway?"
        ):
            raise ArgumentError(
                f"did not {verb} {args.group}",
                why="no administrator would be left",
                remedy="first add a local one: novacron user add USER --role admin",
            )
    return {"group": args.group, "project": args.project} | ({"role": role} if role else {})


def _leaves_no_administrator(args: argparse.Namespace, role: str | None) -> bool:
    if role == "admin" or (role and args.project):
        return False
    client = client_for(args)
    caller: responses.CallerView = client.get("whoami")
    if (caller["kind"], caller.get("cluster_role")) != ("user", "admin"):
        return False
    users: responses.UserList = client.get("users", "")
    groups: responses.GroupList = client.get("groups", "")
    # The groups that will have any role, each with that in the whole cluster.
    roles = {one["name"]: one["role"] for one in groups["groups"]}
    if role:
        roles[args.group] = role
    elif not args.project or not any(
        one["role"] or any(grant["project"] != args.project.lower() for grant in one["grants"])
        for one in groups["groups"]
        if one["name"] == args.group
    ):
        roles.pop(args.group, None)

    def stays(user: responses.UserView) -> bool:
        of_groups = [roles[name] for name in user["groups"] if name in roles]
        # Without such a group, a provider's user also loses their own role.
        is_admitted = user["source"] == "local" or bool(of_groups)
        return is_admitted and "admin" in (user["role"], *of_groups)

    return not any(stays(one) for one in users["users"] if one["cluster_role"] == "admin")

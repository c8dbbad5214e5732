"""``novacron user``, and the actions of ``novacron project`` that give users a role."""

from __future__ import annotations

import argparse
import base64
import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING
from urllib.parse import quote

from novacron.cli.calls import Call, Columns, quote_segment
from novacron.cli.client import NodeClient, client_for, split_address
from novacron.cli.client_errors import NodeDeniedError
from novacron.cli.command import CONNECTED_NODE, Command, Group
from novacron.cli.options import YES, Option, argument, flag, one_of, option
from novacron.cli.output.result import can_ask, print_result
from novacron.cli.output.tables import cell, pairs
from novacron.cli.people.last_administrator import confirm_if_last_administrator
from novacron.cli.people.prompts import ask, ask_new_password, require_confidential
from novacron.cli.project_selection import parse_project
from novacron.cli.security.created_tokens import TOKEN_CHOICE, remove_user_and_tokens
from novacron.cli.stored import ArgumentError
from novacron.cli.times import format_time

if TYPE_CHECKING:
    from novacron import responses

ROLES = ("viewer", "operator", "admin")
_CODE_ATTEMPTS = 3
_PAST_THE_LIMITS = "gets `novacron login --recovery` past the limits on guessing"


def format_roles(role: str | None, projects: Sequence[responses.ProjectRole]) -> str:
    """Format roles as ``viewer, operator in shop``; the first is that in the whole cluster."""
    listed = [
        *([role] if role else []),
        *(f"{one['role']} in {one['project']}" for one in projects),
    ]
    return ", ".join(listed) or "none"


def _confidential_client(args: argparse.Namespace) -> NodeClient:
    client = client_for(args)
    client.project = ""  # Users belong to no project.
    require_confidential(client)
    return client


def add_user(args: argparse.Namespace) -> int:
    client = _confidential_client(args)
    body = {"name": args.user, "role": args.role, "password": ask_new_password(args.user)}
    if args.temporary:  # Otherwise left out, since release b6d326f0 refuses the field.
        body["temporary"] = True

    def send(totp: Mapping[str, str]) -> responses.UserSecrets:
        added: responses.UserSecrets = client.post("users", {**body, **totp})
        return added

    new_totp = not (args.no_totp or args.temporary)
    return _set_credentials(args, client, args.user, send, "added user", new_totp=new_totp)


def reset_user(args: argparse.Namespace) -> int:
    client = _confidential_client(args)
    user: responses.UserView = client.get(f"users/{quote_segment(args.user)}", "")
    body: dict[str, object] = {"totp_secret": ""} if args.no_totp else {}
    if args.temporary:
        body["temporary"] = True
    if args.password or args.temporary or not (args.totp or args.no_totp):
        body["password"] = ask_new_password(user["name"])

    def send(totp: Mapping[str, str]) -> responses.UserSecrets:
        reset: responses.UserSecrets = client.post(
            f"users/{quote_segment(args.user)}/reset", {**body, **totp}
        )
        return reset

    done = "ended the logins and reset the credentials of"
    return _set_credentials(args, client, user["name"], send, done, new_totp=args.totp)


def change_own_credentials(args: argparse.Namespace) -> int:
    client = _confidential_client(args)
    caller: responses.CallerView = client.get("whoami")
    if caller["kind"] != "user":
        raise ArgumentError(
            "a token has no password",
            remedy="log in with `novacron login`, or as an administrator use `novacron user reset`",
        )
    body = {"password": ask("current password", hidden=True)}
    if args.action == "password":
        body["new_password"] = ask_new_password(caller["name"])
    elif args.off:
        body["totp_secret"] = ""

    def send(totp: Mapping[str, str]) -> responses.UserSecrets:
        # Last, since it is valid for only a minute.
        code = ask("code from the current second factor") if caller.get("has_totp") else ""
        changed: responses.UserSecrets = client.post("account", {**body, **totp, "code": code})
        return changed

    done = "ended the other logins and changed the credentials of"
    new_totp = args.action == "totp" and not args.off
    return _set_credentials(args, client, caller["name"], send, done, new_totp=new_totp)


def _set_credentials(
    args: argparse.Namespace,
    client: NodeClient,
    user: str,
    send: Callable[[Mapping[str, str]], responses.UserSecrets],
    done: str,
    *,
    new_totp: bool,
) -> int:
    """Call *send*, with the fields of a new second factor if one is wanted, and print the result."""
    if not new_totp:
        result = send({})
        return print_result(args, result, _format_secrets(result, done))
    secret = base64.b32encode(os.urandom(20)).decode()
    account = quote(f"{user} on {split_address(client.address)[0]}")
    uri = f"otpauth://totp/NovaCron:{account}?secret={secret}&issuer=NovaCron"
    setup = [f"Add this key to an authenticator app: {secret}", f"  {uri}"]
    if can_ask(args):
        print(*setup, sep="\n")
        setup, result = [], _send_with_confirmation(send, secret)
    else:
        result = send({"totp_secret": secret})
    document = {**result, "totp_secret": secret, "totp_uri": uri}
    return print_result(args, document, [*setup, *_format_secrets(result, done)])


def _send_with_confirmation(
    send: Callable[[Mapping[str, str]], responses.UserSecrets], secret: str
) -> responses.UserSecrets:
    """Ask for a code from the new *secret*; a typo must not cost the setup of the app."""
    attempts = _CODE_ATTEMPTS
    while True:
        code = ask("code for this key (Enter skips the check)", optional=True)
        try:
            return send({"totp_secret": secret, "totp_code": code})
        except NodeDeniedError as error:
            if error.what != "wrong code" or not (attempts := attempts - 1):
                raise
            print("Wrong code.", file=sys.stderr)


def _format_secrets(result: responses.UserSecrets, done: str) -> Iterator[str]:
    if result["recovery_codes"]:
        use = "replaces the app's code" if result["user"]["has_totp"] else _PAST_THE_LIMITS
        yield f"Keep these recovery codes. Each {use} once:"
        yield from (f"  {cell(code)}" for code in result["recovery_codes"])
    user = result["user"]
    yield f"{done} {cell(user['name'])}"
    if user.get("has_temporary_password"):
        yield "The password is temporary: the user must replace it at the next login."
    if not (user["cluster_role"] or user["projects"] or user["disabled"]):
        yield f"The user cannot log in without a role; see `novacron project grant` and `novacron user edit {cell(user['name'])} --role`."


def _user_row(one: responses.UserView) -> list[object]:
    roles = "disabled" if one["disabled"] else format_roles(one["cluster_role"], one["projects"])
    if not one["disabled"] and (state := one.get("directory_state")) not in (None, "active"):
        roles = f"{state} in the directory"
    totp = None if one["source"] == "provider" else one["has_totp"]
    return [one["name"], one["source"], roles, totp, format_time(one["last_login_at"])]


def _format_user(args: argparse.Namespace, user: responses.UserView) -> str:
    identity: dict[str, object] = {"totp": user["has_totp"]}
    if user.get("has_temporary_password"):
        identity["password"] = "temporary"
    if user["source"] == "provider":
        identity = {"issuer": user["issuer"], "subject": user["subject"], "groups": user["groups"]}
    if user["source"] == "directory":
        identity |= {"id": user["subject"], "in directory": user.get("directory_state")}
        identity["groups"] = user["groups"]
    return pairs(
        {
            "name": user["name"],
            "source": user["source"],
            **identity,
            "disabled": user["disabled"],
            "roles": format_roles(user["cluster_role"], user["projects"]),
            "own roles": format_roles(user["role"], user["grants"]),
            "created": format_time(user["created_at"]),
            "last login": format_time(user["last_login_at"]),
        }
    ) + _format_namesakes(user)


def _format_changed(args: argparse.Namespace, user: responses.UserView) -> str:
    if user["disabled"]:
        return f"{cell(user['name'])} is disabled{_format_namesakes(user)}"
    roles = format_roles(user["cluster_role"], user["projects"])
    return f"roles of {cell(user['name'])}: {cell(roles)}{_format_namesakes(user)}"


def _format_namesakes(user: responses.UserView) -> str:
    return "".join(
        f"\nThe user {cell(one['name'])} may be the same person, and "
        + ("is disabled." if one["disabled"] else "still has access.")
        for one in user.get("namesakes") or ()
    )


def _format_removed(args: argparse.Namespace, user: responses.UserView) -> str:
    text = f"removed user {cell(user['name'])}, and ended their logins"
    if user["source"] != "local":
        text += "\nThey can log in again for as long as one of their groups has a role."
    return text + _format_namesakes(user)


def edit_user(args: argparse.Namespace) -> int:
    if args.role is None and args.disabled is None:
        raise ArgumentError("nothing to change", remedy="give --role, --disable or --enable")
    client = client_for(args)
    if args.disabled:
        confirm_if_last_administrator(args, client, "disable")
    elif args.role not in (None, "admin"):
        confirm_if_last_administrator(args, client, "demote", keeps_groups=True)
    changes = {"role": args.role, "disabled": args.disabled}
    user: responses.UserView = client.patch(f"users/{quote_segment(args.user)}", changes, "")
    return print_result(args, user, _format_changed(args, user))


def remove_user(args: argparse.Namespace) -> int:
    confirm_if_last_administrator(args, client_for(args), "remove")
    return remove_user_and_tokens(args, _format_removed)


def grant_role(args: argparse.Namespace) -> int:
    """Without ``--role``, a role that the user already has in the project stays."""
    client, path, role = client_for(args), f"users/{quote_segment(args.user)}", args.role
    if role is None:
        before: responses.UserView = client.get(path, "")
        role = {one["project"]: one["role"] for one in before["grants"]}.get(args.name, "viewer")
    user: responses.UserView = client.post(f"{path}/grants", {"project": args.name, "role": role})
    return print_result(args, user, _format_changed(args, user))


def _temporary(help: str) -> Option:
    return option("--temporary", help, action="store_true", newer=True)


_USER = argument("USER", "the user's name", type=str.strip)
_NO_TOTP = flag("--no-totp", "leave the user without a second factor")
_PROJECT = argument("PROJECT", "the project's name", dest="name", type=parse_project)

GRANT = Command(
    "grant - Give a user a role in a project",
    "Give a user a role in a project, in place of any that they had there. It applies to open logins.\nA provider's user needs a group with a role too, and must have logged in once;\n`novacron group map` gives whole groups a role.",
    {"novacron project grant shop ada --role operator": ""},
    grant_role,
    _PROJECT,
    _USER,
    option(
        "--role",
        "the role (default: the one that the user has there, or else viewer)",
        choices=ROLES[:2],
        type=str.lower,
    ),
    reach=CONNECTED_NODE,
)
REVOKE = Command(
    "revoke - Take a user's role in a project away",
    "Take a user's own role in a project away, and close the consoles and event streams that relied on\nit. Roles from groups stay.",
    {"novacron project revoke shop ada": ""},
    Call("DELETE /users/{user}/grants/{name}", _format_changed),
    _PROJECT,
    _USER,
    reach=CONNECTED_NODE,
)

COMMANDS = [
    Group(
        "user - Manage the people who log in",
        "Manage local users, and those who log in through the identity provider or the directory. Passwords\nand codes are asked for on the terminal, or read from standard input, one a line. The default action\nis `list`.",
        {"novacron user add ada --role admin": "asks for a password, and sets up TOTP"},
        Command(
            "list - List users",
            "List the local users, and those of the provider and the directory who have logged in.",
            {"novacron user list --json": ""},
            Call(
                "GET /users",
                Columns("users", "name source roles totp last_login", _user_row, empty="no users"),
            ),
        ),
        Command(
            "show - Show a user",
            "Show a user's identity, groups and roles.",
            {"novacron user show ada": ""},
            Call("GET /users/{user}", _format_user),
            _USER,
        ),
        Command(
            "add - Add a local user",
            "Add a user with a password of at least 12 characters, and print a TOTP key and recovery codes.",
            {
                "novacron user add ada --role admin": "",
                "novacron user add bob --no-totp <password.txt": "without a role, for `project grant`",
                "novacron user add eve --temporary": "eve chooses her own password and second factor",
            },
            add_user,
            _USER,
            option(
                "--role", "role in the whole cluster (default: none)", choices=ROLES, type=str.lower
            ),
            _NO_TOTP,
            _temporary("the user must replace the password at the first login; implies --no-totp"),
        ),
        Command(
            "edit - Change a user's role, or disable the user",
            "Change a user's role in the whole cluster, or end and refuse their logins. On a terminal, the last\nadministrator is asked before giving up their own role.",
            {"novacron user edit ada --role none": "keep only the roles in projects"},
            edit_user,
            _USER,
            option("--role", "role in the whole cluster", choices=(*ROLES, "none"), type=str.lower),
            one_of(
                flag(
                    "--disable", "end and refuse the user's logins", dest="disabled", default=None
                ),
                option(
                    "--enable",
                    "allow logins again",
                    dest="disabled",
                    action="store_false",
                    default=None,
                ),
            ),
            YES,
        ),
        Command(
            "reset - Set another user's password or second factor",
            "Set a local user's password, or with an option their second factor. This ends their logins and\nforgets their failed attempts.",
            {
                "novacron user reset ada": "a forgotten password",
                "novacron user reset ada --totp": "a lost phone",
            },
            reset_user,
            _USER,
            flag("--password", "set a new password (default without another option)"),
            one_of(flag("--totp", "set up a new TOTP key and recovery codes"), _NO_TOTP),
            _temporary("set a password that the user must replace at the next login"),
        ),
        Command(
            "remove - Remove a user",
            "Remove a user with their roles, and end their logins, open consoles and project tokens. Tokens that\nthey have created as an administrator are listed, and on a terminal you are asked whether to revoke them.",
            {"novacron user remove ada": "", "novacron user remove ada --revoke-tokens": ""},
            remove_user,
            _USER,
            TOKEN_CHOICE,
            YES,
        ),
        Command(
            "password - Change your own password",
            "Change the password of the user who is logged in, and end their other logins.",
            {"novacron user password": ""},
            change_own_credentials,
        ),
        Command(
            "totp - Set up your own second factor",
            "Set up a new TOTP key and new recovery codes for the user who is logged in, and end their other\nlogins.",
            {"novacron user totp": "for a new phone"},
            change_own_credentials,
            flag("--off", "remove the second factor instead"),
        ),
        reach=CONNECTED_NODE,
        default="list",
    )
]

"""``novacron login``, ``logout``, ``logins`` and ``whoami``."""

from __future__ import annotations

import argparse
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from novacron.cli.calls import Call, Columns
from novacron.cli.client import NodeClient, client_for, context_client, learn_nodes
from novacron.cli.client_errors import NodeDeniedError, ResourceMissingError
from novacron.cli.command import CONNECTED_NODE, Command, Group, Reach
from novacron.cli.context import CA_FILE, PROXY, parse_context_name
from novacron.cli.context_file import (
    LOCAL,
    Context,
    ContextError,
    Contexts,
    default_context,
    is_login_file,
    login_directory,
)
from novacron.cli.endpoint import parse_address
from novacron.cli.known_nodes import forget_nodes
from novacron.cli.options import JSON, PROJECT, argument, flag, one_of, option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, pairs
from novacron.cli.people.device_flow import wait_for_confirmation
from novacron.cli.people.password_login import log_in_with_password
from novacron.cli.people.prompts import require_confidential
from novacron.cli.people.saved_login import (
    client_of_login,
    delete_secret,
    discard_login,
    revoke_earlier_login,
    revoke_login,
)
from novacron.cli.people.users import format_roles
from novacron.cli.times import format_relative, format_time
from novacron.config.options import add_configuration_options
from novacron.durable import make_directory, write_durably

if TYPE_CHECKING:
    from novacron import responses


def log_in(args: argparse.Namespace) -> int:
    name, context = _choose_context(args, Contexts())
    client = context_client(context._replace(project=""), with_token=False)
    require_confidential(client)
    client.follow(context, "any")
    try:
        offered: responses.LoginOptions = client.get("login", "")
    except (NodeDeniedError, ResourceMissingError) as exc:
        raise ContextError(
            f"cannot log in at {client.url}",
            why=f"the node's release has no logins, or a gateway is in the way ({exc.what})",
            remedy="upgrade the node, or use a token with `novacron context add`",
        ) from exc
    if args.provider or (offered["provider"] and not args.user and not args.recovery):
        result = _log_in_through_provider(client)
    elif offered["password"]:
        result = log_in_with_password(client, args)
    else:
        raise ContextError(
            f"the cluster at {client.url} has no local users",
            remedy="on a node, run `sudo novacron user add NAME --role admin`",
        )
    earlier, replaced = Contexts().known.get(name), None
    if earlier is not None and earlier.token_file == context.token_file:
        # Its secret goes only to the address that it came from, which may have a new CA or proxy.
        replaced = client_of_login(context if earlier.address == context.address else earlier)
    _save(name, context, result["token"])
    learn_nodes(context)
    revoke_earlier_login(replaced)
    if earlier is not None:
        discard_login(earlier, Contexts())
        forget_nodes(earlier, Contexts().known.values())
    login = result["login"]
    assert login is not None
    until = format_time(login["expires_at"])
    text = f"logged in as {cell(login['user'])} until {until}; the current context is {name}"
    if (other := default_context()) != name:
        print(
            f"novacron: a NOVACRON_ variable in this shell still selects {other}", file=sys.stderr
        )
    return print_result(args, {"context": name, **login}, text)


def _choose_context(args: argparse.Namespace, contexts: Contexts) -> tuple[str, Context]:
    """Return the name and the settings of the context that is to hold the login."""
    known, address = contexts.known, (args.address or "").strip()
    name = args.context or ("" if address else default_context())
    if not address and name not in known:
        raise ContextError(
            "no cluster to log in to",
            remedy="give its address, as in `novacron login https://node-a:7400`",
        )
    address = address or known[name].address
    # An earlier context for the address knows its CA and proxy; one with a login is renewed.
    same = [one for one in known if known[one].address.rstrip("/") == address.rstrip("/")]
    same.sort(key=lambda one: (not is_login_file(known[one].token_file), one != name))
    model = known[same[0]] if same else Context(address, "")
    if args.context is None:
        host = re.sub(r"[^\w.-]+", "-", parse_address(address).host).strip("-.")[:50]
        numbered = (f"{host}-{number}" for number in range(2, len(known) + 3))
        free = next(one for one in (host, *numbered) if one not in (LOCAL, *known))
        name = same[0] if is_login_file(model.token_file) else free
    if name in known and not is_login_file(known[name].token_file):
        raise ContextError(
            f"the context {name} uses a token",
            remedy="give the address, and another name or none with --context",
        )
    return name, model._replace(
        token_file=_choose_token_file(name, address, contexts),
        ca_file=args.ca_file or model.ca_file,
        proxy=model.proxy if args.proxy is None else args.proxy,
        project=args.project or (model.project if name in known else ""),
    )


def _choose_token_file(name: str, address: str, contexts: Contexts) -> str:
    """Return the file of a renewed login, or one that no context would send to another address."""
    earlier = contexts.known.get(name)
    if earlier is not None and earlier.address.rstrip("/") == address.rstrip("/"):
        return earlier.token_file  # The contexts that share it get the new login too.
    taken = {
        one.token_file
        for other, one in contexts.known.items()
        if other != name and one.address.rstrip("/") != address.rstrip("/")
    }
    stems = (name, *(f"{name}+{number}" for number in range(2, len(taken) + 2)))
    files = (str(login_directory() / f"{stem}.token") for stem in stems)
    return next(one for one in files if one not in taken)


def _log_in_through_provider(client: NodeClient) -> responses.LoginResult:
    begun: responses.DeviceLogin = client.post("login/device", None)
    request = {"device_code": begun["device_code"], "verifier": begun["verifier"]}
    result: responses.LoginResult = wait_for_confirmation(
        begun, lambda: client.post("login/device/finish", request), remedy="log in again"
    )
    return result


def _save(name: str, context: Context, token: str) -> None:
    try:
        make_directory(login_directory().parent)
        make_directory(login_directory())
        write_durably(Path(context.token_file), f"{token}\n".encode())
    except OSError as exc:
        raise ContextError(
            f"cannot save the login in {context.token_file}",
            why=exc.strerror or str(exc),
            remedy="set XDG_CONFIG_HOME to a writable directory",
        ) from exc
    contexts = Contexts()  # Read again: the person may have taken minutes.
    contexts.known[name], contexts.current = context, name
    contexts.save()


def log_out(args: argparse.Namespace) -> int:
    client = client_for(args)
    stored = "" if args.context == LOCAL else Contexts().find(args.context).token_file
    if args.token_file or not is_login_file(stored):
        raise ContextError(
            f"the context {args.context} has no login",
            why="it uses a token",
            remedy="choose a context with --context, or revoke the token with `novacron token revoke`",
        )
    delete_secret(stored)
    text = (
        f"logged out of {args.context}" if revoke_login(client) else "the login had already ended"
    )
    return print_result(args, {"context": args.context}, text)


def _format_caller(args: argparse.Namespace, caller: responses.CallerView) -> str:
    login = caller.get("login")
    if login is None:
        return pairs(
            {
                caller["kind"]: caller["name"],
                "role": caller["role"],
                "resources": caller["resources"],
            }
        )
    return pairs(
        {
            "user": caller["name"],
            "roles": format_roles(caller.get("cluster_role"), caller.get("projects", [])),
            "login": f"{login['id']}, expires {format_relative(login['expires_at'])}",
        }
    )


def _format_revoked(args: argparse.Namespace, login: responses.LoginView) -> str:
    return f"revoked the login {login['id']} of {cell(login['user'])}"


def _login_row(one: responses.LoginView) -> list[object]:
    times = format_time(one["created_at"]), format_relative(one["expires_at"])
    return [one["id"], one["user"], one["client"], one["address"], *times, one["current"]]


COMMANDS = [
    Command(
        "login - Log in to a cluster",
        "Log in through the cluster's identity provider if it has one, or with a password. The login is\nsaved in a context, which becomes the current one. Without a terminal, the user name, the password\nand the code are read from standard input, one a line.",
        {
            "novacron login https://node-a:7400 --ca-file ca.pem": "the first time",
            "novacron login https://node-a.example.org:7400": "if the system trusts its certificate",
            "novacron login": "renew the current context's login",
            "novacron login --user ada": "with a password, although there is a provider",
        },
        log_in,
        argument("ADDRESS", "a node's HOST:PORT or URL (default: the context's)", nargs="?"),
        one_of(
            option("--user NAME", "log in as this local user"),
            flag("--provider", "log in through the identity provider"),
        ),
        flag("--recovery", "give a recovery code, which also works after too many failures"),
        option(
            "--context NAME",
            "context to create or renew (default: named after the host)",
            type=parse_context_name,
        ),
        CA_FILE,
        PROXY,
        PROJECT,
        reach=Reach(after=(JSON, add_configuration_options)),
        files={"~/.config/novacron/logins/": "the secret of each context's login"},
    ),
    Command(
        "logout - End the current login",
        "Revoke the login of a context and delete its secret. The context stays for the next login. If no\nvoter can be reached, the secret is deleted all the same, and the command fails.",
        {"novacron logout --context prod": ""},
        log_out,
        reach=CONNECTED_NODE,
    ),
    Command(
        "whoami - Show who the cluster takes you for",
        "Show the user or token that commands use, with its roles.",
        {"novacron whoami --json": ""},
        Call("GET /whoami", _format_caller),
        reach=CONNECTED_NODE,
    ),
    Group(
        "logins - List and revoke logins",
        "List and revoke your own logins, or as an administrator anybody's. The default action is `list`.",
        {"novacron logins --user ada": "where is ada logged in?"},
        Command(
            "list - List logins",
            "List the logins that have neither expired nor been revoked.",
            {"novacron logins list --json": ""},
            Call(
                "GET /logins",
                Columns(
                    "logins",
                    "id user client address opened expires current",
                    _login_row,
                    empty="no logins",
                ),
                query=lambda args: {"user": args.user},
            ),
            option("--user NAME", "only this user's logins"),
        ),
        Command(
            "revoke - End logins",
            "End logins on all nodes. Their consoles and event streams close within five seconds.",
            {"novacron logins revoke 5f0c2b9d41e7a836": ""},
            Call("DELETE /logins/{id}", _format_revoked, collect="logins"),
            argument("ID", "id of a login", nargs="+"),
        ),
        reach=CONNECTED_NODE,
        default="list",
        synonyms=True,
    ),
]

"""``novacron alerts receiver``: where all nodes send their alerts."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Call, Columns
from novacron.cli.cluster_wide import format_warnings
from novacron.cli.command import Command, Group
from novacron.cli.options import Option, argument, one_of, option, section
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import parse_name, read_secret

if TYPE_CHECKING:
    from novacron import responses

_FILE_OPTIONS = {
    "url": "the URL; - for standard input",
    "authorization": "a bearer token, or the value of the Authorization header",
    "password": "the user's password; - for standard input",
    "server_ca": "the server's CA certificate, if the nodes do not trust it",
}
_PLAIN_OPTIONS = ("name", "kind", "url", "server", "tls", "to", "sender", "user")


def _new_receiver(args: argparse.Namespace) -> dict[str, object]:
    given = {name: value for name, value in vars(args).items() if value is not None}
    if args.kind == "webhook" and args.url is not None:
        raise ArgumentError(
            "a webhook takes no --url",
            why="its URL is often a secret, and other users can see a command line",
            remedy="pass --url-file with a file that holds the URL, or with - for standard input",
        )
    request: dict[str, object] = {name: given[name] for name in _PLAIN_OPTIONS if name in given}
    for field in _FILE_OPTIONS:
        if (file := given.get(f"{field}_file")) is None:
            continue
        if "://" in file:  # The error for a missing file would print it.
            raise ArgumentError(
                f"{_file_flag(field)} takes a file, not a URL",
                remedy="write the value into a file, or pass - for standard input",
            )
        request[field] = read_secret(file)
    return request


def _format_added(args: argparse.Namespace, added: responses.StoredAlertReceiver) -> str:
    text = f"added {added['name']}, {added['kind']} at {added['server']}"
    return f"{cell(text)}{format_warnings(added)}\ntry it with `novacron alerts test`"


def _row(receiver: responses.StoredAlertReceiver) -> list[object]:
    return [
        receiver["name"],
        receiver["kind"],
        receiver["server"],
        ", ".join(receiver["to"]) or "-",
    ]


def _file_flag(field: str) -> str:
    return f"--{field.replace('_', '-')}-file"


def _file_option(field: str) -> Option:
    return option(f"{_file_flag(field)} FILE", _FILE_OPTIONS[field])


COMMANDS = [
    Group(
        "receiver - Add, list and remove the cluster's alert receivers",
        "Every node sends its alerts to these receivers, and to those in its own configuration.",
        {"novacron alerts receiver list": ""},
        Command(
            "add - Add or replace an alert receiver",
            "Add a receiver for all nodes, without a restart. Adding a name again replaces all its settings.\nThe contents of the files are stored encrypted.",
            {
                "novacron alerts receiver add chat webhook --url-file chat.url": "",
                "novacron alerts receiver add central alertmanager --url http://am:9093": "",
                "novacron alerts receiver add ops mail --server mx:587 --to ops@example.org": "",
            },
            Call("POST /alerts/receivers", _format_added, _new_receiver),
            argument("NAME", "the receiver's name", type=parse_name),
            argument(
                "KIND", "webhook, alertmanager or mail", choices=("webhook", "alertmanager", "mail")
            ),
            one_of(
                _file_option("url"),
                option("--url URL", "an Alertmanager's URL, if it is no secret"),
            ),
            _file_option("authorization"),
            _file_option("server_ca"),
            section(
                "mail",
                option("--server HOST:PORT", "the SMTP server"),
                option("--to ADDRESS", "a recipient; may be repeated", action="append"),
                option("--sender ADDRESS", "the sender (default: novacron@ and the node's name)"),
                option(
                    "--tls MODE",
                    "starttls (default; port 587), implicit (port 465) or off",
                    choices=("starttls", "implicit", "off"),
                ),
                option("--user USER", "the user to log in as"),
                _file_option("password"),
            ),
        ),
        Command(
            "list - List the cluster's alert receivers",
            "List the receivers of all nodes, without their secrets. `novacron alerts --cluster` shows those that fail.",
            {"novacron alerts receiver list": ""},
            Call(
                "GET /alerts/receivers",
                Columns(
                    "receivers",
                    "name kind server to",
                    _row,
                    empty="the cluster has no alert receivers; add one with `novacron alerts receiver add`",
                ),
            ),
        ),
        Command(
            "remove - Remove an alert receiver",
            "Remove a receiver and its secrets from the cluster. Alerts that it has not got are dropped.",
            {"novacron alerts receiver remove chat": ""},
            Call("DELETE /alerts/receivers/{name}", "removed {name}"),
            argument("NAME", "the receiver's name"),
        ),
    )
]

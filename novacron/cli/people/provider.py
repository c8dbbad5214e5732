"""``novacron provider`` and ``novacron group``: the identity provider, and its groups' roles."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Call, Columns
from novacron.cli.command import CONNECTED_NODE, Command, Group
from novacron.cli.options import YES, argument, flag, one_of, option, together
from novacron.cli.output.tables import cell, pairs
from novacron.cli.people.last_administrator import confirmed_group_change
from novacron.cli.people.provider_changes import edit_provider, remove_provider, set_provider
from novacron.cli.people.provider_trial import try_login
from novacron.cli.people.users import ROLES, format_roles

if TYPE_CHECKING:
    from novacron import responses


def _format_provider(args: argparse.Namespace, provider: responses.ProviderView) -> str:
    return pairs({name.replace("_", " "): value for name, value in provider.items()})


def _group_row(one: responses.GroupView) -> list[object]:
    return [one["name"], format_roles(one["role"], one["grants"])]


def _format_group(args: argparse.Namespace, group: responses.GroupView) -> str:
    roles = format_roles(group["role"], group["grants"])
    return f"roles of the group {cell(group['name'])}: {cell(roles)}"


_GROUP = argument(
    "GROUP", "the group's name, exactly as the provider or the directory reports it", type=str.strip
)
_SET = "novacron provider set https://id.example.org/realms/it --client-id novacron"
_PUBLIC = flag("--public", "the client has no secret")
_DEVICE_PUBLIC = flag("--device-public", "send no secret in the device flow", newer=True)
_SETTINGS = together(
    option("--label TEXT", "the provider's name on the login page (default: its host)"),
    option("--scopes LIST", "scopes (default: profile, email and, if offered, groups)"),
    option("--name-claim CLAIM", "claim that names a user (default: preferred_username)"),
    option("--groups-claim CLAIM", "claims that list the groups, with commas (default: groups)"),
    option("--provider-ca FILE", "the provider's CA in PEM (default: the hosts' CAs)"),
    option("--proxy URL|env", "HTTP proxy through which the voters reach the provider"),
    option("--resource ID", "the resource to ask for, as AD FS needs", newer=True),
    option(
        "--device-client-id ID",
        "a second client for the device flow; asks for its secret unless it is public",
        newer=True,
    ),
)
_CARRY_OVER = one_of(
    option(
        "--carry-over-from ISSUER",
        "keep this former issuer's users for the people with the same subjects",
        newer=True,
    ),
    flag("--no-carry-over", "with a new issuer, do not ask whether to keep the users", newer=True),
)
_LOCK_OUT = flag("--yes", "go ahead even if that locks out every administrator")

COMMANDS = [
    Group(
        "provider - Set the identity provider",
        "Let people log in through an OpenID Connect provider. The default action is `show`.",
        {_SET: "asks for the client secret"},
        Command(
            "show - Show the provider's settings",
            "Show the settings of the identity provider, without the client secret.",
            {"novacron provider show --json": ""},
            Call("GET /provider", _format_provider, action=""),
        ),
        Command(
            "set - Set the provider",
            "Check that a voter reaches the provider, and replace all its settings. The client secret is asked\nfor on the terminal, or read from standard input. At the provider, register the web page's URL as\nthe redirect URI, and allow the device flow. With a new issuer, it asks on a terminal whether to\ncarry the users over; otherwise it carries none. Disabled users stay out in any case.",
            {f"{_SET} --groups-claim realm_access.roles": "take Keycloak's roles as groups"},
            set_provider,
            argument("ISSUER", "the provider's issuer URL"),
            option("--client-id ID", "the cluster's client id at the provider", required=True),
            _PUBLIC,
            _SETTINGS,
            _DEVICE_PUBLIC,
            _CARRY_OVER,
            _LOCK_OUT,
        ),
        Command(
            "edit - Change some settings of the provider",
            "Change the settings that are given, and keep the others. An empty value restores the default, and\nan empty --device-client-id does so for all settings of the device flow. A new issuer is treated as\nby `provider set`, and needs the secrets again.",
            {
                "novacron provider edit --secret": "asks for a new client secret",
                "novacron provider edit --issuer https://sso.example.org --secret": "a new URL",
            },
            edit_provider,
            option("--issuer URL", "the provider's issuer URL"),
            option("--client-id ID", "the cluster's client id at the provider"),
            one_of(flag("--secret", "ask for a new client secret"), _PUBLIC),
            _SETTINGS,
            one_of(
                flag("--device-secret", "ask for a new secret of the device client"),
                _DEVICE_PUBLIC,
            ),
            _CARRY_OVER,
            _LOCK_OUT,
        ),
        Command(
            "test - Try a login, and show its claims and roles",
            "Log in through the provider once, and show the claims and the roles that would result. It creates\nno user and no login, and fails if the person would be refused. It uses the device flow, like\n`novacron login`. With --redirect-uri, or if the provider has no device flow, it uses the web page's\nflow, and asks for the address at which the browser ends up.",
            {
                "novacron provider test": "",
                "novacron provider test --redirect-uri https://node-a:7400/": "as the web page does",
            },
            try_login,
            option("--redirect-uri URL", "a registered redirect URI (default: the node's URL)"),
        ),
        Command(
            "remove - Remove the provider",
            "Remove the identity provider. The logins of its users end at once. If no administrator would be\nleft, it asks on a terminal, and otherwise needs --yes.",
            {"novacron provider remove": ""},
            remove_provider,
            _LOCK_OUT,
        ),
        reach=CONNECTED_NODE,
        default="show",
    ),
    Group(
        "group - Give groups of people a role",
        "Give the members of a group at the identity provider or in the directory a role, in the cluster or\nin a project. Someone in no such group cannot log in. The default action is `list`.",
        {"novacron group map platform --role operator --project shop": ""},
        Command(
            "list - List the groups that have a role",
            "List the groups that have a role. `novacron user show` lists the groups of a user.",
            {"novacron group list --json": ""},
            Call("GET /groups", Columns("groups", "group roles", _group_row, empty="no groups")),
        ),
        Command(
            "map - Give a group a role",
            "Give a group a role in the project that --project names, or else in the whole cluster. The\nproject of the context or of NOVACRON_PROJECT plays no part.",
            {
                "novacron group map platform --role operator --project shop": "",
                "novacron group map it-admins --role admin": "in the whole cluster",
            },
            Call("POST /groups/map", _format_group, confirmed_group_change),
            _GROUP,
            option(
                "--role", "the role of the members", choices=ROLES, required=True, type=str.lower
            ),
            YES,
        ),
        Command(
            "unmap - Take a group's roles away",
            "Take away a group's role in the project that --project names, or else all its roles. It applies\nto open logins.",
            {"novacron group unmap platform --project shop": ""},
            Call("POST /groups/unmap", _format_group, confirmed_group_change),
            _GROUP,
            YES,
        ),
        reach=CONNECTED_NODE,
        default="list",
    ),
]

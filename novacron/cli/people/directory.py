"""``novacron directory``: logins from Active Directory or another LDAP directory."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from novacron.cli.calls import Call
from novacron.cli.client import client_for
from novacron.cli.command import CONNECTED_NODE, Command, Group
from novacron.cli.options import argument, flag, one_of, option, together
from novacron.cli.output.result import print_result, print_warning
from novacron.cli.output.tables import cell, pairs
from novacron.cli.people.last_administrator import send_or_confirm_lockout
from novacron.cli.people.prompts import require_confidential
from novacron.cli.people.secret_files import read_certificate, read_password
from novacron.cli.people.users import format_roles
from novacron.cli.stored import ArgumentError, parse_duration

if TYPE_CHECKING:
    from novacron import responses

_TEXTS = ("bind_user", "base", "group_base", "label", "name_attribute", "user_filter")


def set_directory(args: argparse.Namespace) -> int:
    client = client_for(args)
    require_confidential(client)
    body = _given(args) | {"bind_password": _password(args)}
    return _report_change(args, client.post("directory", body), "set")


def edit_directory(args: argparse.Namespace) -> int:
    client = client_for(args)
    require_confidential(client)
    body = _given(args)
    if args.password or args.password_file:
        body["bind_password"] = _password(args)
    if not body:
        raise ArgumentError(
            "nothing to change", remedy="name a setting; see `novacron help directory edit`"
        )
    return _report_change(args, client.patch("directory", body), "changed")


def remove_directory(args: argparse.Namespace) -> int:
    client = client_for(args)

    def send(force: bool) -> responses.DirectoryView:
        removed: responses.DirectoryView = client.delete("directory" + "?force=true" * force)
        return removed

    text = "removed the directory; its users are kept, but cannot log in"
    return print_result(args, send_or_confirm_lockout(args, send), text)


def _password(args: argparse.Namespace) -> str:
    return read_password(args.password_file or "-", "service account's password")


def _given(args: argparse.Namespace) -> dict[str, object]:
    body: dict[str, object] = {
        name: value.strip() for name in _TEXTS if (value := vars(args)[name]) is not None
    }
    if args.servers:
        body["servers"] = " ".join(args.servers).replace(",", " ").split()
    if (ca := args.directory_ca) is not None:
        body["ca_certificate"] = ca and read_certificate(Path(ca).expanduser(), "directory")
    numbers = {"lockout_threshold": args.lockout_threshold, "recheck_seconds": args.recheck}
    body |= {name: value for name, value in numbers.items() if value is not None}
    return body | ({"end_access": True} if args.end_access else {})


def _report_change(args: argparse.Namespace, directory: responses.DirectoryView, verb: str) -> int:
    print_warning(args, [f"warning: {cell(text)}" for text in directory.get("warnings", [])])
    lines = [f"{verb} the directory {cell(directory['label'])}"]
    if verb == "set":
        lines.append("Next: novacron group map GROUP --role ROLE, and novacron directory test USER")
    return print_result(args, directory, lines)


def _format_directory(args: argparse.Namespace, directory: responses.DirectoryView) -> str:
    return pairs(
        {
            "label": directory["label"],
            "servers": directory["servers"],
            "ca": "its own" if directory["has_ca_certificate"] else "those of the hosts",
            "bind user": directory["bind_user"],
            "base": directory["base"],
            "group base": directory["group_base"] or "the whole domain",
            "name attribute": directory["name_attribute"] or "sAMAccountName or uid",
            "user filter": directory["user_filter"] or "none",
            "lockout threshold": directory["lockout_threshold"] or "as the directory says",
            "recheck": f"every {directory['recheck_seconds']:g} s",
        }
    )


def _format_test(args: argparse.Namespace, result: responses.DirectoryTest) -> str:
    return "\n".join(_test_lines(result))


def _test_lines(result: responses.DirectoryTest) -> Iterator[str]:
    for server in result["servers"]:
        yield f"{cell(server['url'])}: {cell(server['problem'] or 'ok')}"
        if server["remedy"]:
            yield f"  to fix: {cell(server['remedy'])}"
    facts: dict[str, object] = {}
    if result["kind"]:
        facts = {"kind": result["kind"], "lock-out": "none that the service account can read"}
    if threshold := result["lockout_threshold"]:
        minutes = (result["lockout_window_seconds"] or 0) / 60
        facts["lock-out"] = f"after {threshold} failures, each remembered for {minutes:g} min"
    if result["problem"]:
        facts |= {"problem": result["problem"], "to fix": result["remedy"]}
    if person := result["person"]:
        facts |= {
            "person": person["dn"],
            "id": person["id"],
            "logs in as": person["login_name"],
            "user": person["user"] + (" (new)" if person["is_new"] else ""),
            "groups": person["groups"] or "none",
            "roles": format_roles(person["cluster_role"], person["projects"]),
        }
        if person["refusal"]:
            facts |= {"refused": person["refusal"], "to admit": person["remedy"]}
    if facts:
        yield pairs(facts)


def _has_passed(result: responses.DirectoryTest) -> bool:
    problems = [result["problem"], *(one["problem"] for one in result["servers"])]
    return not any(problems) and not (result["person"] and result["person"]["refusal"])


_SET = "novacron directory set ldaps://dc1.corp.example ldaps://dc2.corp.example --bind-user svc@corp.example"
_BIND_USER = "the service account that reads the directory: USER@DOMAIN, or a DN"
_PASSWORD_FILE = option("--password-file FILE", "file with the service account's password")
_SETTINGS = together(
    option("--directory-ca FILE", "the servers' CA in PEM or DER (default: the hosts' CAs)"),
    option("--base DN", "where the people are (default: the whole domain)"),
    option("--group-base DN", "where the groups are (default: the whole domain)"),
    option("--label TEXT", "the directory's name on the login page (default: the domain)"),
    option("--name-attribute NAME", "holds the login name (default: sAMAccountName or uid)"),
    option("--user-filter FILTER", "an LDAP filter; whom it does not match counts as removed"),
    option(
        "--lockout-threshold N",
        "failures that lock a person out, if the service account cannot read that policy",
        type=int,
    ),
    option(
        "--recheck DURATION",
        "how often users are compared with the directory, from 5s to 1h (default: 1m)",
        type=parse_duration,
    ),
    flag("--end-access", "accept settings with which some of today's users lose their access"),
)

COMMANDS = [
    Group(
        "directory - Set up Active Directory or LDAP",
        "Let people log in with their password in Active Directory or another LDAP directory. The default\naction is `show`.",
        {_SET: "asks for the service account's password"},
        Command(
            "show - Show the directory's settings",
            "Show the settings of the directory, without the service account's password.",
            {"novacron directory show --json": ""},
            Call("GET /directory", _format_directory, action=""),
        ),
        Command(
            "set - Set the directory",
            "Check that a voter can read the directory, and replace all its settings. Without --password-file,\nthe service account's password is asked for on the terminal, or read from standard input. People\ncan log in once one of their groups has a role.",
            {
                f"{_SET} --directory-ca corp-ca.pem": "",
                "novacron directory set ldap://ldap.example.org --bind-user cn=novacron,dc=example,dc=org": "OpenLDAP, with StartTLS",
            },
            set_directory,
            argument(
                "SERVER",
                "ldaps://HOST, or ldap://HOST for StartTLS; up to five, of which the first that works is used",
                dest="servers",
                nargs="+",
            ),
            option("--bind-user NAME", _BIND_USER, required=True),
            _PASSWORD_FILE,
            _SETTINGS,
        ),
        Command(
            "edit - Change some settings of the directory",
            "Change the settings that are given, and keep the others. An empty value restores the default. A new\nserver or CA needs the password again.",
            {
                "novacron directory edit --password": "asks for the service account's new password",
                "novacron directory edit --directory-ca corp-ca.pem --password": "",
            },
            edit_directory,
            option("--servers URL", "all servers, in place of today's", nargs="+"),
            option("--bind-user NAME", _BIND_USER),
            one_of(flag("--password", "ask for the service account's password"), _PASSWORD_FILE),
            _SETTINGS,
        ),
        Command(
            "test - Try the servers, and show what a person would get",
            "Try each server from a voter, and show the groups and roles of a person, whose password it does not\nneed. It creates no user and no login. It fails if a server fails, or the person would be refused.",
            {"novacron directory test": "", "novacron directory test ada": ""},
            Call(
                "POST /directory/test",
                _format_test,
                lambda args: {"name": args.user},
                succeeded=_has_passed,
            ),
            argument("USER", "the name that a person logs in with", nargs="?", default=""),
        ),
        Command(
            "remove - Remove the directory",
            "Remove the directory. The logins and tokens of its users end at once. If no administrator would be\nleft, it asks on a terminal, and otherwise needs --yes.",
            {"novacron directory remove": ""},
            remove_directory,
            flag("--yes", "go ahead even if that locks out every administrator"),
        ),
        reach=CONNECTED_NODE,
        default="show",
    )
]

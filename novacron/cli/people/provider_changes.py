"""``novacron provider set``, ``edit`` and ``remove``, which say what they do to the users."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from novacron.cli.client import client_for
from novacron.cli.client_errors import NodeRefusedError
from novacron.cli.output.result import can_ask, confirmed, print_result, print_warning
from novacron.cli.output.tables import cell
from novacron.cli.people.last_administrator import send_or_confirm_lockout
from novacron.cli.people.prompts import ask, require_confidential
from novacron.cli.people.secret_files import read_certificate
from novacron.cli.stored import ArgumentError
from novacron.parsing.text import format_count

if TYPE_CHECKING:
    from novacron import responses

_MAX_NAMES_SHOWN = 10
_TEXTS = (
    *("issuer", "client_id", "label", "scopes", "name_claim", "groups_claim", "proxy"),
    *("device_client_id", "resource", "carry_over_from"),
)

Body = dict[str, str | bool]


def set_provider(args: argparse.Namespace) -> int:
    client = client_for(args)
    require_confidential(client)
    # Without empty fields, a node of an earlier release takes the request too.
    body: Body = {name: value for name, value in _given(args).items() if value}
    if not args.public:
        body["client_secret"] = _ask_secret("client secret")
    if body.get("device_client_id") and not args.device_public:
        body["device_client_secret"] = _ask_secret("device client's secret")

    def send(content: Body) -> responses.ProviderView:
        provider: responses.ProviderView = client.post("provider", content)
        return provider

    return _change(args, body, send, "set")


def edit_provider(args: argparse.Namespace) -> int:
    client = client_for(args)
    require_confidential(client)
    body = _given(args)
    if args.secret or args.public:
        body["client_secret"] = "" if args.public else _ask_secret("client secret")
    if args.device_public:
        body["device_client_secret"] = ""
    elif args.device_secret or body.get("device_client_id"):
        secret = _ask_secret("device client's secret")
        body |= {"device_client_secret": secret, "device_public": False}
    elif "device_client_id" in body:
        body |= {"device_client_secret": "", "device_public": False}
    if not body:
        raise ArgumentError(
            "nothing to change", remedy="name a setting; see `novacron help provider edit`"
        )

    def send(content: Body) -> responses.ProviderView:
        provider: responses.ProviderView = client.patch("provider", content)
        return provider

    return _change(args, body, send, "changed")


def remove_provider(args: argparse.Namespace) -> int:
    client = client_for(args)
    removed: responses.ProviderView = send_or_confirm_lockout(
        args, lambda force: client.delete("provider?force=true" if force else "provider")
    )
    text = "removed the identity provider; its users are kept, but cannot log in"
    return print_result(args, removed, text)


def _given(args: argparse.Namespace) -> Body:
    body: Body = {name: value.strip() for name in _TEXTS if (value := vars(args)[name]) is not None}
    if args.provider_ca is not None:
        body["ca_certificate"] = args.provider_ca and read_certificate(
            Path(args.provider_ca), "provider"
        )
    if args.device_public:
        body["device_public"] = True
    return body


def _ask_secret(subject: str) -> str:
    return ask(subject, hidden=True).strip()


def _change(
    args: argparse.Namespace, body: Body, send: Callable[[Body], responses.ProviderView], verb: str
) -> int:
    is_decided = args.no_carry_over or body.get("carry_over_from")
    # It asks first, since the change ends the login of an administrator who is such a user.
    if "issuer" in body and not is_decided and can_ask(args):
        body |= _ask_to_carry_over(body, send)
    provider = send_or_confirm_lockout(
        args, lambda force: send(body | {"force": True} if force else body)
    )
    return print_result(args, provider, _report(args, provider, verb, body))


def _ask_to_carry_over(body: Body, send: Callable[[Body], responses.ProviderView]) -> Body:
    """Return the field that carries users over, if there are any and the person agrees."""
    try:
        plan = send(body | {"dry_run": True})
    except NodeRefusedError as exc:
        if "dry_run" in f"{exc.what} {exc.why}":  # An earlier release, which carries nobody over.
            return {}
        raise
    change = plan.get("change")
    if not change or not change["new_issuer"] or not change["former_issuers"]:
        return {}
    former = change["former_issuers"][0]
    question = (
        f"The issuer {cell(plan['issuer'])} replaces {cell(former['issuer'])}, which has {_users(former)}.\n"
        "Their logins end, and disabled users stay out. Nothing has changed yet; Ctrl-C cancels.\n"
        "If you carry them over, whoever has a user's subject at the new issuer is that user, with\n"
        "their name and roles. That is right only for the same provider under a new URL.\n"
        "Otherwise everybody becomes a new user, with only the roles of their groups.\n"
        "Carry the users over?"
    )
    return {"carry_over_from": former["issuer"]} if confirmed(question) else {}


def _users(former: responses.FormerIssuer) -> str:
    disabled = f" ({former['disabled']} disabled)" if former["disabled"] else ""
    return format_count(former["users"], "user") + disabled


def _names(names: list[str]) -> str:
    return cell(names[:_MAX_NAMES_SHOWN]) + (", ..." if names[_MAX_NAMES_SHOWN:] else "")


def _report(
    args: argparse.Namespace, provider: responses.ProviderView, verb: str, body: Body
) -> Iterator[str]:
    yield f"{verb} the identity provider {cell(provider['issuer'])}"
    change = provider.get("change")
    if not change:
        print_warning(
            args,
            "novacron: a voter of an earlier release has replaced all settings. If the issuer is new, that voter admits disabled users again: upgrade it, and repeat this command",
        )
        return
    for one in change["settings"]:
        name = one["setting"].replace("_", " ")
        before, after = (cell(value or "none") for value in (one["before"], one["after"]))
        yield f"  {'reset' if one['reset'] else 'changed'} {name}: {before} -> {after}"
    if verb == "set" and any(one["reset"] for one in change["settings"]):
        yield "`novacron provider edit` changes single settings, and keeps the others"
    yield from _report_users(change, bool(body.get("carry_over_from")))
    if not change["has_device_flow"]:
        yield "it offers no device flow, which `novacron login` needs"
    yield "no login was tried; try one with `novacron provider test`"


def _report_users(change: responses.ProviderChange, was_carrying: bool) -> Iterator[str]:
    if was_carrying:
        yield f"carried over {format_count(len(change['carried_over']), 'user')} by subject; disabled users stay out"
    if change["disabled"]:
        yield f"disabled, since a disabled user has the same subject: {_names(change['disabled'])}"
    if left := change["not_carried_over"]:
        yield f"not carried over, since they already have a new user: {_names(left)}"
        yield "  remove that one with `novacron user remove`, and carry over again"
    elif change["new_issuer"] and change["former_issuers"] and not was_carrying:
        former = change["former_issuers"][0]
        issuer = cell(former["issuer"])
        yield f"not carried over: {_users(former)} of {issuer}"
        yield "  their logins have ended, and disabled users stay out"
        yield "  the others become new users at their next login, with only the roles of their groups"
        yield f"  if it is the same provider, run `novacron provider edit --carry-over-from {issuer}` now"
    if change["new_subjects"]:
        yield "this provider may give everybody a new subject for the new client, and so a new user; disabled users stay out by their names"

"""``novacron vm firewall``: show and change a VM's firewall."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Literal

from novacron.cli.calls import quote_segment
from novacron.cli.client import client_for
from novacron.cli.command import Command
from novacron.cli.options import DRY_RUN, QUIET, argument, one_of, option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.vm.arguments import VM, drop_unset, parse_integer

if TYPE_CHECKING:
    from novacron import responses

_POLICIES = ("allow", "deny")
_DIRECTIONS: dict[str, Literal["inbound", "outbound"]] = {"in": "inbound", "out": "outbound"}
_RULE_OPTIONS = ("--from", "--to", "--out", "--position")
_OPTIONS_BY_VERB = {
    "show": (),
    "allow": _RULE_OPTIONS,
    "deny": _RULE_OPTIONS,
    "remove": (),
    "policy": ("--in", "--out"),
    "reset": (),
}
_OPERANDS = {
    **dict.fromkeys(_POLICIES, "the traffic: tcp:PORT, udp:FIRST-LAST, tcp, udp, icmp or any"),
    "remove": "the number of a rule",
}
_OLDER_RELEASE = "the VM's node runs an older release, which also allows published ports, the gateway, replies and DHCP without listing them"


def _parse_position(text: str) -> int:
    return parse_integer(1, 1000, text)


def _check_usage(args: argparse.Namespace) -> None:
    """Exit with a usage error unless the operand and the options fit the verb."""
    error, verb, given = args.parser.error, args.verb, vars(args)
    if verb in _POLICIES and args.operand is None and isinstance(args.out, str):
        args.operand, args.out = args.out, True  # As in `deny --out tcp:25`.
    for name in (*_RULE_OPTIONS, "--in"):
        if given[name[2:]] is not None and name not in _OPTIONS_BY_VERB[verb]:
            error(f"{name} does not apply to `{verb}`")
    if verb in _OPERANDS and args.operand is None:
        error(f"`{verb}` needs {_OPERANDS[verb]}")
    if verb not in _OPERANDS and args.operand is not None:
        error(f"unexpected argument for `{verb}`: {args.operand}")
    if verb == "policy" and (args.out not in (None, *_POLICIES) or not (args.out or given["in"])):
        error("`policy` needs --in or --out, each with allow or deny")
    if verb in _POLICIES and args.out not in (None, True):
        error(f"--out takes no value with `{verb}`")
    if given["from"] is not None and args.out:
        error("--out matches the VM's own connections: name their peer with --to, not --from")
    if verb == "remove":
        try:
            parse_integer(1, 2000, args.operand)
        except argparse.ArgumentTypeError as exc:
            error(f"invalid rule number {exc}")


def run_firewall_command(args: argparse.Namespace) -> int:
    try:
        _check_usage(args)
    except SystemExit as exit:  # argparse has printed its message already.
        return int(exit.code or 0)
    client, path = client_for(args), f"vms/{quote_segment(args.name)}/firewall"
    notes: list[str] = []
    firewall: responses.VmFirewall
    if args.verb == "show":
        firewall = client.get(path, "")
    elif args.verb == "remove":
        firewall = client.delete(f"{path}/rules/{int(args.operand)}")
    elif args.verb == "reset":
        firewall = client.patch(path, {"reset": True})
    elif args.verb == "policy":
        policies = {"inbound": vars(args)["in"], "outbound": args.out}
        firewall = client.patch(path, drop_unset(policies))
    else:
        rule = _rule_fields(args)
        before = client.get(path, "")
        firewall = client.post(f"{path}/rules", rule)
        notes += _consequences(before, firewall, rule["direction"])
    return print_result(args, firewall, "\n".join([format_firewall(firewall), *notes]))


def _consequences(
    before: responses.VmFirewall, after: responses.VmFirewall, direction: str
) -> Iterator[str]:
    """Yield what a new rule has changed besides the list of rules."""
    policy, command = _DIRECTIONS[direction], f"novacron vm firewall {cell(after['vm'])}"
    still_open = _open_ports(after)
    if before[policy] != after[policy]:
        yield (
            f"this is the first {policy} rule, so {policy} connections are now denied unless a rule "
            f"above allows them; undo that with `{command} policy --{direction} allow`"
        )
        for traffic, number in still_open.items() if direction == "in" else ():
            yield f"the published port {traffic} stays open to everyone; close it with `{command} remove {number}`"
    for traffic in _open_ports(before):
        if traffic not in still_open:
            yield f"the published port {traffic} now admits only what your rules allow"


def _open_ports(firewall: responses.VmFirewall) -> dict[str, int | None]:
    """Return the numbers of the rules that open published ports, by their traffic."""
    return {
        cell(rule["traffic"]): rule["number"]
        for rule in firewall.get("effective", ())
        if (rule["origin"], rule["action"]) == ("published", "allow")
    }


def _rule_fields(args: argparse.Namespace) -> dict[str, Any]:
    outbound = args.out or args.to is not None
    fields = {
        "action": args.verb,
        "direction": "out" if outbound else "in",
        "traffic": args.operand,
        "peer": args.to if outbound else vars(args)["from"],
        "position": args.position,
    }
    return drop_unset(fields)


def format_firewall(firewall: responses.VmFirewall) -> str:
    """Return every rule in the order in which they decide, then the policies and the notes."""
    rows = [*map(_rule_row, firewall.get("effective", map(_as_effective, firewall["rules"])))]
    columns = ("rule", "action", "direction", "traffic", "peer", "nic", "details")
    notes = firewall.get("notes", [_OLDER_RELEASE])
    return "\n".join(
        [
            table(columns, rows, wrap_last=True) if rows else "no rules",
            _format_policies(firewall),
            *(f"note: {cell(note)}" for note in notes),
        ]
    )


def _as_effective(rule: responses.FirewallRuleView) -> responses.EffectiveFirewallRule:
    """Complete a rule of an older release, which reports no details."""
    return {
        "number": rule["number"],
        "origin": "rule",
        "action": rule["action"],
        "direction": rule["direction"],
        "traffic": rule["traffic"],
        "peer": rule["peer"],
        "addresses": [rule["peer"] or ""],
        "nics": [],
        "reason": "",
    }


def _rule_row(rule: responses.EffectiveFirewallRule) -> list[object]:
    parts = [rule.get("reason")]
    if rule["peer"] and rule.get("addresses") not in (None, [rule["peer"]]):
        parts.insert(0, f"at {', '.join(rule['addresses']) or 'no address'}")
    nics = ",".join(rule.get("nics", ())) or "all"
    match = rule["direction"], rule["traffic"], rule["peer"] or "any", nics
    return [rule["number"], rule["action"], *match, "; ".join(filter(None, parts))]


def _format_policies(firewall: responses.VmFirewall) -> str:
    line = f"policy: {cell(firewall['inbound'])} inbound, {cell(firewall['outbound'])} outbound"
    filters = firewall["rules"] or "deny" in (firewall["inbound"], firewall["outbound"])
    if filters and (unfiltered := firewall.get("unfiltered")):
        line += f"; NOT filtered: the NIC on {cell(' and '.join(unfiltered))}"
    return line


def summarize_firewall(firewall: responses.VmFirewall) -> list[str]:
    """Return each rule as a phrase, such as ``allow tcp:5432 from web``, and then the policies."""
    rules = [
        f"{rule['action']} {rule['traffic']} {'to' if rule['direction'] == 'out' else 'from'} {rule['peer'] or 'any'}"
        for rule in firewall["rules"]
    ]
    rules += [f"allow {traffic} from any (published)" for traffic in _open_ports(firewall)]
    return [*rules, _format_policies(firewall)]


COMMANDS = [
    Command(
        "firewall - Show or change a VM's firewall",
        "Show or change the firewall on a VM's NICs in guest networks. The first matching rule decides,\notherwise the direction's policy. A direction's first rule, if it allows, makes deny its policy.\nThe list includes the implied rules. A published port has a rule that opens it to everyone,\nuntil you remove that rule or allow the port yourself.",
        {
            "novacron vm firewall db": "show every rule that is enforced",
            "novacron vm firewall db allow tcp:5432 --from web": "and deny other connections to db",
            "novacron vm firewall web deny tcp:25 --out": "no outgoing mail",
            "novacron vm firewall db remove 2": "remove the second rule",
            "novacron vm firewall db policy --in deny --out allow": "",
            "novacron vm firewall db reset": "remove all rules and allow everything",
        },
        run_firewall_command,
        VM,
        argument(
            "ACTION",
            "show (default), allow, deny, remove, policy or reset",
            dest="verb",
            nargs="?",
            default="show",
            type=str.lower,
            choices=tuple(_OPTIONS_BY_VERB),
        ),
        argument(
            "TRAFFIC|NUMBER",
            "tcp:PORT, udp:FIRST-LAST, tcp, udp, icmp or any; for remove, the rule's number",
            dest="operand",
            nargs="?",
        ),
        one_of(
            option(
                "--from PEER",
                "match connections from a VM, network:NAME, address or subnet (default: any)",
            ),
            option("--to PEER", "match the VM's own connections to this peer"),
        ),
        option("--position NUMBER", "the new rule's number (default: last)", type=_parse_position),
        option("--in", "with policy: for connections to the VM", type=str.lower, choices=_POLICIES),
        option(
            "--out allow|deny",
            "alone: the rule matches the VM's own connections; with policy: for these",
            nargs="?",
            const=True,
            type=str.lower,
        ),
        QUIET,
        DRY_RUN,
    )
]

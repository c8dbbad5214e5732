"""``novacron backup schedule``: list, save, pause and delete schedules."""

from __future__ import annotations

import argparse
import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from novacron.cli.actions import add_client_options, add_node_action, quote_segment
from novacron.cli.backups.targets import add_target_option, chosen_target
from novacron.cli.client import client_for
from novacron.cli.manual import yield_abbreviations
from novacron.cli.output.tables import cell, print_result, table
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import parse_integer, parse_name, parse_tags

_PERIODS = {"last": "", "daily": "days", "weekly": "weeks", "monthly": "months"}
_SETTINGS = (
    "all",
    "vms",
    "tags",
    "at",
    "days",
    "time_zone",
    "target",
    *(f"keep_{one}" for one in _PERIODS),
)
_VERBS = ("pause", "resume")
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")


def register(actions: Subparsers) -> None:
    parser = add_node_action(
        actions,
        "schedule",
        run,
        "List, save, pause and delete backup schedules",
        "Without options, list the schedules. Otherwise create the schedule NAME, or replace all its\nsettings. A backup stays if any --keep option selects it; without one, all stay.\n`pause NAME` stops its backups, deletions and alerts until `resume NAME`.",
        [
            (
                "novacron backup schedule nightly --all --at 02:00 --keep-daily 7 --keep-weekly 4",
                "",
            ),
            ("novacron backup schedule weekend --vm db --at 23:00 --days sat,sun --to vault", ""),
            ("novacron backup schedule pause nightly", ""),
            ("novacron backup schedule resume nightly", "makes up for missed runs"),
            ("novacron backup schedule nightly --delete", "its backups stay"),
        ],
    )
    parser.add_argument(
        "name",
        nargs="?",
        type=parse_name,
        metavar="NAME",
        help="the schedule's name, or the word pause or resume",
    )
    parser.add_argument(
        "subject", nargs="?", type=parse_name, metavar="SCHEDULE", help="what to pause or resume"
    )
    parser.add_argument("--all", action="store_true", help="all VMs, also those created later")
    parser.add_argument(
        "--vm", dest="vms", action="extend", type=_split, metavar="VM", help="this VM; repeatable"
    )
    tag = parser.add_argument(
        "--tag",
        dest="tags",
        action="extend",
        type=parse_tags,
        metavar="TAG",
        help="the VMs that have this tag at the time; repeatable",
    )
    yield_abbreviations(tag)
    parser.add_argument("--at", type=parse_time_of_day, metavar="TIME", help="time of day: 02:00")
    parser.add_argument(
        "--days", type=parse_weekdays, metavar="DAYS", help="mon-fri or sat,sun (default: all)"
    )
    parser.add_argument(
        "--time-zone", metavar="ZONE", help="such as Europe/Berlin (default: the host's)"
    )
    add_target_option(parser, "--to")
    for rule, periods in _PERIODS.items():
        text = f"keep the last backup of N {periods}" if periods else "keep the latest N backups"
        parser.add_argument(
            f"--keep-{rule}", type=partial(parse_integer, 0, 10_000), metavar="N", help=text
        )
    parser.add_argument("--delete", action="store_true", help="delete the schedule")
    add_client_options(parser, forwardable=False)


def _split(text: str) -> list[str]:
    return text.replace(",", " ").split()


def parse_time_of_day(text: str) -> str:
    if found := re.fullmatch(r"([0-9]{1,2})(?:[:.]([0-5][0-9]))? ?([ap]m)?", text.strip().lower()):
        hour, half = int(found[1]), found[3]
        if hour in (range(1, 13) if half else range(24)):
            hour = hour % 12 + 12 * (half == "pm") if half else hour
            return f"{hour:02}:{found[2] or '00'}"
    raise argparse.ArgumentTypeError(f"invalid time of day {text!r}: use 02:00 or 23:30")


def parse_weekdays(text: str) -> list[str]:
    def number(name: str) -> int:
        for index, day in enumerate(_WEEKDAYS):
            if len(name) >= 2 and day.startswith(name):
                return index
        raise argparse.ArgumentTypeError(f"invalid weekdays {text!r}: use mon-fri or sat,sun")

    days: set[int] = set()
    for part in _split(text.lower()) or [""]:
        first, dash, last = part.partition("-")
        start, end = number(first), number(last if dash else first)
        days.update((start + step) % 7 for step in range((end - start) % 7 + 1))
    return [_WEEKDAYS[day][:3] for day in sorted(days)]


def run(args: argparse.Namespace) -> int:
    settings = {name: value for name in _SETTINGS if (value := getattr(args, name))}
    if args.subject:
        return _pause_or_resume(args, has_options=bool(settings or args.delete))
    if args.delete and (settings or not args.name):
        raise ArgumentError("--delete takes the schedule's name and no settings")
    if settings and not (args.name and args.at):
        raise ArgumentError(
            "a schedule needs a name and a time",
            remedy="for example: novacron backup schedule nightly --all --at 02:00",
        )
    client = client_for(args)
    if args.delete:
        response = client.delete(f"backup-schedules/{quote_segment(args.name)}")
        return print_result(
            args, response, f"deleted {cell(response['deleted'])}; its backups stay"
        )
    if settings:
        request = settings | {"name": args.name, "target": chosen_target(client, args)}
        response = client.post("backup-schedules", request)
        return print_result(args, response, _as_text([response]))
    schedules = client.get("backup-schedules")["schedules"]
    if args.name not in (None, "list"):
        schedules = [one for one in schedules if one["name"] == args.name.lower()]
        if not schedules and args.name in _VERBS:
            raise ArgumentError(
                f"{args.name} needs the schedule's name",
                remedy=f"for example: novacron backup schedule {args.name} nightly",
            )
        if not schedules:
            raise ArgumentError(
                f"backup schedule {args.name} does not exist",
                remedy="create it with --at and --all",
            )
    return print_result(args, {"schedules": schedules}, _as_text(schedules))


def _pause_or_resume(args: argparse.Namespace, *, has_options: bool) -> int:
    if args.name not in _VERBS or has_options:
        raise ArgumentError(
            "two words must be `pause NAME` or `resume NAME`, without settings",
            remedy="for example: novacron backup schedule pause nightly",
        )
    path = f"backup-schedules/{quote_segment(args.subject)}/{args.name}"
    response = client_for(args).post(path, {})
    return print_result(args, response, _as_text([response]))


def _as_text(schedules: Sequence[Mapping[str, Any]]) -> str:
    rows = [
        [
            one["name"],
            "all" if one["all"] else [*one["vms"], *(f"tag {tag}" for tag in one.get("tags", ()))],
            one["target"],
            f"{','.join(one['days']) or 'daily'} {one['at']} {one['time_zone']}",
            ", ".join(f"{n} {rule}" for rule in _PERIODS if (n := one[f"keep_{rule}"])) or "all",
            "paused" if one.get("paused") else format_time(one["next_run_at"]),
        ]
        for one in schedules
    ]
    problems = [cell(f"{one['name']}: {text}") for one in schedules for text in one["problems"]]
    heads = ("name", "vms", "target", "when", "keeps", "next run")
    return "\n".join([table(heads, rows), *problems]) if rows else "no backup schedules"

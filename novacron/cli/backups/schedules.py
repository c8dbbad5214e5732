"""``novacron backup schedule``: list, save, pause and delete schedules."""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from novacron.cli.backups.targets import chosen_target, target_option
from novacron.cli.calls import quote_segment
from novacron.cli.client import NodeClient, client_for
from novacron.cli.cluster_wide import format_warnings
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.current_project import shortener, typed_name
from novacron.cli.options import DRY_RUN, Option, argument, flag, option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.stored import ArgumentError
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import parse_full_name, parse_integer, parse_tags
from novacron.parsing.project_names import DEFAULT_PROJECT, SEPARATOR, full_name

if TYPE_CHECKING:
    from novacron import responses

_PERIODS = {"last": "", "daily": "days", "weekly": "weeks", "monthly": "months"}
_SETTINGS = (
    "all",
    "vms",
    "tags",
    "at",
    "days",
    "time_zone",
    "target",
    "verify",
    "by_members",
    *(f"keep_{one}" for one in _PERIODS),
)
_VERBS = ("pause", "resume")
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")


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


def _means_members(client: NodeClient, args: argparse.Namespace, name: str) -> bool:
    """To a node, ``default_nightly`` is the administrators' ``nightly``, but not in the list."""
    if args.by_members or not name.lower().startswith(DEFAULT_PROJECT + SEPARATOR):
        return bool(args.by_members)
    listing: responses.BackupScheduleList = client.get("backup-schedules")
    return any(one.get("by_members") for one in listing["schedules"] if one["name"] == name.lower())


def run(args: argparse.Namespace) -> int:
    settings = {name: value for name in _SETTINGS if (value := getattr(args, name))}
    if settings.keys() == {"by_members"}:
        settings = {}  # Alone, it only says which schedule is meant.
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
    by_members = _means_members(client, args, args.name or "")
    if args.delete:
        query = "?by_members=true" if by_members else ""
        gone: responses.Deleted = client.delete(
            f"backup-schedules/{quote_segment(args.name)}{query}"
        )
        return print_result(args, gone, f"deleted {cell(gone['deleted'])}; its backups stay")
    if settings:
        request = settings | {"name": args.name, "target": chosen_target(client, args)}
        request |= {"by_members": True} if by_members else {}
        response: responses.BackupSchedule = client.post("backup-schedules", request)
        return print_result(
            args, response, _as_text(client, [response]) + format_warnings(response)
        )
    listing: responses.BackupScheduleList = client.get("backup-schedules")
    schedules = [one for one in listing["schedules"] if one.get("by_members") or not by_members]
    if args.name not in (None, "list"):
        name = typed_name(client, args.name, [one["name"] for one in schedules])
        schedules = [one for one in schedules if full_name(DEFAULT_PROJECT, one["name"]) == name]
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
    return print_result(args, {"schedules": schedules}, _as_text(client, schedules))


def _pause_or_resume(args: argparse.Namespace, *, has_options: bool) -> int:
    if args.name not in _VERBS or has_options:
        raise ArgumentError(
            "two words must be `pause NAME` or `resume NAME`, without settings",
            remedy="for example: novacron backup schedule pause nightly",
        )
    path = f"backup-schedules/{quote_segment(args.subject)}/{args.name}"
    client = client_for(args)
    response: responses.BackupSchedule = client.post(
        path, {"by_members": True} if _means_members(client, args, args.subject) else {}
    )
    return print_result(args, response, _as_text(client, [response]) + format_warnings(response))


def _as_text(client: NodeClient, schedules: Sequence[responses.BackupSchedule]) -> str:
    short = shortener(client, [one["name"] for one in schedules])
    rows = [
        [
            short(one["name"]),
            "all"
            if one["all"]
            else [*map(short, one["vms"]), *(f"tag {tag}" for tag in one.get("tags", ()))],
            one["target"],
            f"{','.join(one['days']) or 'daily'} {one['at']} {one['time_zone']}",
            _format_retention(one),
            one.get("verify", "never"),
            "paused" if one.get("paused") else format_time(one["next_run_at"]),
        ]
        for one in schedules
    ]
    problems = [cell(f"{one['name']}: {text}") for one in schedules for text in one["problems"]]
    heads: tuple[str, ...] = ("name", "vms", "target", "when", "keeps", "verifies", "next run")
    if any(one.get("by_members") for one in schedules):
        heads += ("set by",)
        for row, one in zip(rows, schedules, strict=True):
            row.append("members" if one.get("by_members") else "administrators")
    return "\n".join([table(heads, rows), *problems]) if rows else "no backup schedules"


def _format_retention(one: responses.BackupSchedule) -> str:
    if not one.get("may_delete", True):
        return "all"
    counts = one["keep_last"], one["keep_daily"], one["keep_weekly"], one["keep_monthly"]
    return ", ".join(f"{n} {rule}" for rule, n in zip(_PERIODS, counts, strict=True) if n) or "all"


def _keep_option(rule: str) -> Option:
    periods = _PERIODS[rule]
    text = f"keep the last backup of N {periods}" if periods else "keep the latest N backups"
    return option(f"--keep-{rule} N", text, type=partial(parse_integer, 0, 10_000))


COMMANDS = [
    Command(
        "schedule - List, save, pause and delete backup schedules",
        "Without options, list the schedules. Otherwise create the schedule NAME, or replace all its\nsettings. A backup stays if any --keep option selects it; without one, all stay.\n`pause NAME` stops its backups, deletions and alerts until `resume NAME`.\nAn operator's schedule covers only its project, and keeps all unless that allows delete-backups.",
        {
            "novacron backup schedule nightly --all --at 02:00 --keep-daily 7 --keep-weekly 4": "",
            "novacron backup schedule weekend --vm db --at 23:00 --days sat,sun --to vault": "",
            "novacron backup schedule nightly --all --at 02:00 --verify weekly": "",
            "novacron backup schedule pause nightly": "",
            "novacron backup schedule resume nightly": "makes up for missed runs",
            "novacron backup schedule nightly --delete": "its backups stay",
        },
        run,
        argument(
            "NAME",
            "the schedule's name, or the word pause or resume",
            nargs="?",
            type=parse_full_name,
        ),
        argument(
            "SCHEDULE", "what to pause or resume", dest="subject", nargs="?", type=parse_full_name
        ),
        flag("--all", "all VMs, also those created later"),
        option("--vm VM", "this VM; repeatable", dest="vms", action="extend", type=_split),
        option(
            "--tag TAG",
            "the VMs that have this tag at the time; repeatable",
            dest="tags",
            action="extend",
            type=parse_tags,
            newer=True,
        ),
        option("--at TIME", "time of day: 02:00", type=parse_time_of_day),
        option("--days DAYS", "mon-fri or sat,sun (default: all)", type=parse_weekdays),
        option("--time-zone ZONE", "such as Europe/Berlin (default: the host's)"),
        target_option("--to"),
        *map(_keep_option, _PERIODS),
        option(
            "--verify",
            "how often to read back each VM's new backup (default: never)",
            type=str.lower,
            choices=("never", "daily", "weekly", "monthly"),
            newer=True,
        ),
        flag(
            "--by-members",
            "a schedule that the project's members may change; operators have no others",
            newer=True,
        ),
        flag("--delete", "delete the schedule"),
        DRY_RUN,
        reach=CONNECTED_NODE,
    )
]

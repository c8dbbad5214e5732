"""The records that declare a command, and the runner that every command goes through."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, TypeAlias

from novacron.cli.calls import Start
from novacron.cli.dry_runs import ChangeWithheld, show_dry_run
from novacron.cli.losses import losses_of
from novacron.cli.manual import Examples, manual
from novacron.cli.options import AT_NODE, CONNECTION, JSON, TASK, WATCH, Option
from novacron.cli.output.result import is_silent
from novacron.config.options import add_configuration_options

Subparsers: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"

Run = Callable[[argparse.Namespace], int]
"""Does a command's work, and returns its exit status."""

POLLED = ""  # For `watch`: no event announces a change, so the command is repeated every second.


class Reach(NamedTuple):
    """What a command works on, as the common options that precede and follow its own."""

    before: Sequence[Option] = ()
    after: Sequence[Option] = ()


ANY_NODE = Reach(after=(AT_NODE, CONNECTION, JSON, add_configuration_options))
CONNECTED_NODE = Reach(after=(CONNECTION, JSON, add_configuration_options))
DATA_DIRECTORY = Reach(before=(JSON, add_configuration_options))
NO_NODE = Reach()


class Command:
    """A command's help, options and work.

    *title* is ``name - summary``, as in a man page. *examples* maps command lines to their meaning,
    or to ``""``.

    *run* is a ``Call`` or a ``Start`` of :mod:`novacron.cli.calls`, or a function if one request is
    not enough. *reach* is by default that of the group, or ``ANY_NODE``. *watch* adds ``--watch``,
    and names the kind of event that triggers a refresh. Another program parses the options of a
    command that is *listed_only*, ``--help`` included.
    """

    def __init__(
        self,
        title: str,
        description: str,
        examples: Examples,
        run: Run,
        *options: Option,
        reach: Reach | None = None,
        watch: str | None = None,
        exit_codes: Mapping[str, str] | None = None,
        files: Mapping[str, str] | None = None,
        environment: Mapping[str, str] | None = None,
        listed_only: bool = False,
    ) -> None:
        self.name, self.help = title.split(" - ", 1)
        self.description, self.examples = description, examples
        self.run, self.reach, self.watch, self.listed_only = run, reach, watch, listed_only
        lacks_task = isinstance(run, Start) and TASK not in options
        self.options = (*options, TASK) if lacks_task else options
        self.sections = {"exit_codes": exit_codes, "files": files, "environment": environment}

    def add_to(self, subparsers: Subparsers, reach: Reach, words: Sequence[str]) -> None:
        """Add the command's parser."""
        parser = subparsers.add_parser(
            self.name,
            help=self.help,
            description=self.description,
            epilog=None if self.listed_only else manual(examples=self.examples, **self.sections),
            add_help=not self.listed_only,
        )
        before, after = self.reach or reach
        for add in (*before, *self.options, *after):
            add(parser)
        parser.set_defaults(run=self._run_and_name_losses, parser=parser)
        if self.watch is not None:
            WATCH(parser)
            parser.set_defaults(woken_by=self.watch)

    def _run_and_name_losses(self, args: argparse.Namespace) -> int:
        losses = losses_of(args)
        try:
            return self._run_once_or_watch(args)
        except ChangeWithheld as withheld:
            return show_dry_run(args, withheld)
        finally:
            losses.report(only_warnings=is_silent(args))

    def _run_once_or_watch(self, args: argparse.Namespace) -> int:
        if self.watch is None or not args.watch:
            return self.run(args)
        from novacron.cli.watch import watch

        return watch(args, self.run)


class Group:
    """A command that consists of *actions*, whose name is stored in *dest* of the arguments.

    At the top level, *default* is the action if none is given, and with *synonyms* the names that
    other tools use, such as ``ls`` and ``rm``, are understood too.
    """

    def __init__(
        self,
        title: str,
        description: str,
        examples: Examples,
        *actions: Command | Group,
        reach: Reach | None = None,
        default: str = "",
        synonyms: bool = False,
        files: Mapping[str, str] | None = None,
        exit_codes: Mapping[str, str] | None = None,
        dest: str = "action",
        metavar: str = "ACTION",
    ) -> None:
        self.name, self.help = title.split(" - ", 1)
        self.description, self.examples = description, examples
        self.actions, self.reach, self.default, self.synonyms = actions, reach, default, synonyms
        self.files, self.exit_codes, self.dest, self.metavar = files, exit_codes, dest, metavar

    def add_to(self, subparsers: Subparsers, reach: Reach, words: Sequence[str]) -> None:
        """Add the group's parser, with those of the actions that *words* may need."""
        epilog = manual(examples=self.examples, files=self.files, exit_codes=self.exit_codes)
        parser = subparsers.add_parser(
            self.name, help=self.help, description=self.description, epilog=epilog
        )
        add_commands(parser, self.actions, words, self.dest, self.metavar, self.reach or reach)


def add_commands(
    parser: argparse.ArgumentParser,
    commands: Sequence[Command | Group],
    words: Sequence[str],
    dest: str,
    metavar: str,
    reach: Reach = ANY_NODE,
) -> None:
    """Add the command that the first of *words* names, or else all: parsers are slow to build."""
    subparsers = parser.add_subparsers(dest=dest, metavar=metavar, required=True)
    named = [one for one in commands if one.name in words[:1]]
    for command in named or commands:
        command.add_to(subparsers, reach, words[1:] if named else ())

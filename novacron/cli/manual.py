"""Lays out ``--help`` and usage errors, and builds the help sections that argparse lacks."""

from __future__ import annotations

import argparse
import re
import shutil
import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NoReturn

from novacron.config.errors import closest_match
from novacron.system import locales

Rows = list[tuple[str, str]]
Examples = Mapping[str, str] | Sequence[tuple[str, str]]  # As rows, if a command line repeats.

COMMAND_GROUPS = {
    "novacron": {
        "VMs and storage": (
            "vm image network backup",
            "project source apply inventory task pool replica trash",
        ),
        "Cluster": (
            "cluster nodes node",
            "site rebalance context login logout whoami join identity",
        ),
        "This node": (
            "status doctor logs config boot stop",
            "reload health alerts events components database keys",
        ),
        "File transfers and links": ("send receive", "transfers peers links mode dwcp hde ml"),
        "Security": (
            "token audit",
            "user group provider directory logins access certificate pki",
        ),
        "Other": ("", "help version completion support environment proto"),
    },
    "novacron vm": {
        "Lifecycle": (
            "list show create start stop restart edit delete",
            "check pause resume clone rename firmware rebuild",
        ),
        "Guest access and networking": ("console ssh exec", "screen port nic firewall"),
        "Snapshots and disks": ("snapshot restore disk", "snapshots cdrom export import"),
        "Migration and recovery": ("migrate", "place recover release-name"),
    },
    "novacron cluster": {
        "Membership": ("status init add join", "data-network cpu"),
        "Maintenance": ("test maintain shutdown", "scrub"),
        "Backup and recovery": ("backup restore recover", ""),
    },
}
"""The headings of long command lists, each with the commands to describe and those only to name."""

COMMON_GROUPS = ("connection", "configuration")  # Option groups that are documented only once.

EXIT_CODES = {
    "0": "success",
    "1": "failure; see standard error",
    "2": "invalid command line",
    "78": "invalid configuration",
}

GENERAL_SECTIONS: dict[str, Any] = {
    "files": {
        "DATA_DIR/run/node.json": "addresses of the running node",
        "DATA_DIR/secrets/admin.token": "API token, unless --token-file is given",
        "DATA_DIR/pki/ca.pem": "trusted CA, unless --ca-file is given",
        "DATA_DIR/log/novacron.log": "the node's log, JSON lines",
        "DATA_DIR/lock": "locked by the node; contains its pid",
    },
    "environment": {
        "NOVACRON_<SECTION>__<KEY>": "sets a configuration key, e.g. NOVACRON_API__PORT",
        "NOVACRON_CONFIG": "the configuration file, unless --config is given",
        "NOVACRON_CONTEXT": "the context, unless --context is given",
        "NOVACRON_DATA_DIR": "the node's data directory (system.data_dir)",
        "NOVACRON_LARGE_CLUSTER": "1 makes a node work as in a large cluster, for tests",
        "NOVACRON_PROJECT": "the project, unless --project is given",
        "NOVACRON_TIMEOUT_FACTOR": "from 1 to 100; stretches timeouts on a slow host",
    },
}

_PATH_METAVARS = ("FILE", "PATH", "DIR", "BACKUP", "REFERENCE", "OPTION", "KEY=VALUE")
"""Metavar parts of arguments that may be file names, which are bytes rather than text."""

_MAX_HELP_COLUMNS = 96
_MAX_NAME_COLUMNS = 25

_ROOT_FOOTER = """\
See `novacron help COMMAND` for one command, `novacron help all` for all, and
`novacron help options` for common options, environment, files and exit codes.
"""


class Parser(argparse.ArgumentParser):
    """An argument parser with brief help and errors, which suggests corrections."""

    def format_help(self) -> str:
        """Return the help, without what ``novacron help options`` says about all commands."""
        blocks = [fill(synopsis(self), "usage: ", 7), fill(self.description or "")]
        blocks += _format_subcommand_lists(self)
        if self.prog == "novacron":
            return "\n\n".join([*blocks, _ROOT_FOOTER])
        arguments, options, *groups = self._action_groups
        for group in (arguments, *groups, options):
            own = [one for one in own_actions(self) if one in group._group_actions]
            title = "arguments" if group is arguments else group.title
            blocks.append(format_section(title, option_help_rows(self, own)))
        blocks += [format_section(*section) for section in epilog_sections(self).items()]
        if actions := command_list(self):
            name = self.prog.replace(" ", " help ", 1)
            blocks.append(f"See `{name} {actions.metavar}` and `novacron help options`.\n")
        else:
            topics = "".join(f"{t}, " for t in COMMON_GROUPS for one in groups if one.title == t)
            blocks.append(f"More in `novacron help options`: {topics}exit codes.\n")
        return "\n\n".join(filter(None, blocks))

    def error(self, message: str) -> NoReturn:
        """Print a short usage error that points to ``--help``, and exit with status 2."""
        self._exit_with_usage_error(message, f"see `{self.prog} --help`")

    def _exit_with_usage_error(self, message: str, remedy: str) -> NoReturn:
        self.exit(2, f"novacron: {printable(message)}\n  do:  {remedy}\n")

    def parse_known_args(  # type: ignore[override]
        self, args: Sequence[str] | None = None, namespace: argparse.Namespace | None = None
    ) -> tuple[argparse.Namespace, list[str]]:
        """Parse the command line, and exit with a usage error on any unknown argument."""
        found, unknown = super().parse_known_args(args, namespace)
        if unknown:
            # Not in parse_args(), which no longer knows the subcommand.
            self._reject_unknown_arguments(unknown)
        return found, unknown

    def _reject_unknown_arguments(self, unknown: Sequence[str]) -> NoReturn:
        options = [one.partition("=")[0] for one in unknown if one.startswith("-")]
        known = [name for name in self._option_string_actions if name.startswith("--")]
        if options:
            near = closest_match(options[0].lower(), known)
            self._exit_with_usage_error(
                f"unknown option for `{self.prog}`: {', '.join(options)}",
                f"did you mean {near}? See `{self.prog} --help`"
                if near
                else f"see `{self.prog} --help`",
            )
        self._exit_with_usage_error(
            f"unexpected argument for `{self.prog}`: {' '.join(unknown)}",
            f"see `{self.prog} --help`",
        )

    def _get_option_tuples(self, option_string: str) -> list[Any]:
        """Return the options that an abbreviation may stand for; see :func:`yield_abbreviations`."""
        found = super()._get_option_tuples(option_string)
        return [one for one in found if not hasattr(one[0], "yields_abbreviations")] or found

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        """Convert one argument, first decoding it as text unless it may be a file name."""
        # Arguments for another parser or program are not decoded either.
        is_passed_on = action.nargs in (argparse.PARSER, argparse.REMAINDER)
        if not (is_passed_on or any(word in str(action.metavar) for word in _PATH_METAVARS)):
            try:
                arg_string = locales.decode_argument(arg_string)
            except ValueError as exc:
                raise argparse.ArgumentError(action, str(exc)) from None
        return super()._get_value(action, arg_string)

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        """Reject an argument that is not among its choices, suggesting the closest one."""
        if action.choices is None or value in action.choices:
            return
        names = [str(choice) for choice in action.choices]
        near = closest_match(str(value).lower(), names)
        if isinstance(action, argparse._SubParsersAction):
            text = f"unknown command `{self.prog} {value}`"
            if near:
                self._exit_with_usage_error(text, f"did you mean `{self.prog} {near}`?")
            # Most likely the value of an option that was given before the action.
            order = f"; options go after the {action.metavar}" if " " in self.prog else ""
            self._exit_with_usage_error(text, f"see `{self.prog} --help` for the commands{order}")
        text = f"invalid choice: {value!r} (choose from {', '.join(names)})"
        raise argparse.ArgumentError(action, f"{text}; did you mean {near}?" if near else text)


def yield_abbreviations(option: argparse.Action) -> None:
    """Keep a newer *option* from making released abbreviations ambiguous, such as ``--m``."""
    vars(option)["yields_abbreviations"] = True


def printable(text: str) -> str:
    """Replace terminal control characters in *text*, which may come from another host."""
    return "".join(one if locales.is_printable(one) or one == "\n" else "\ufffd" for one in text)


def manual(
    *,
    examples: Examples = (),
    files: Mapping[str, str] | None = None,
    environment: Mapping[str, str] | None = None,
    exit_codes: Mapping[str, str] | None = None,
) -> str:
    """Build a parser's epilog. An example that explains itself has the meaning ``""``.

    *exit_codes* extend the general ones, and ``""`` removes one. The epilog lists them all, as the
    command's contract; its help shows only those that differ.
    """
    codes = {code: text for code, text in {**EXIT_CODES, **(exit_codes or {})}.items() if text}
    sections = (
        ("examples", "\n    ", examples.items() if isinstance(examples, Mapping) else examples),
        ("files", "    ", (files or {}).items()),
        ("environment", "    ", (environment or {}).items()),
        ("exit codes", "    ", codes.items()),
    )
    return "\n\n".join(
        f"{title}:" + "".join(f"\n  {name}{gap}{text}" for name, text in rows)
        for title, gap, rows in sections
        if rows
    )


def epilog_sections(parser: argparse.ArgumentParser) -> dict[str, Rows]:
    """Return the rows of :func:`manual` by title; only the root has the general exit codes."""
    general = EXIT_CODES.items() if " " in parser.prog else ()
    sections = {}
    for block in (parser.epilog or "").split("\n\n"):
        rows = re.findall(r"\n  (\S.*?)\n?    (.*)", block)
        if own := [row for row in rows if row not in general]:
            sections[block.partition(":")[0]] = own
    return sections


def command_list(parser: argparse.ArgumentParser) -> Any:
    """Return the argparse action that holds the subcommands of *parser*, or None."""
    return next((one for one in parser._actions if one.nargs == argparse.PARSER), None)


def subcommand_parsers(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    return dict(action.choices) if (action := command_list(parser)) else {}


def command_groups(parser: argparse.ArgumentParser) -> dict[str, Rows]:
    """Return the names and summaries of the subcommands of *parser*, by heading."""
    if not (action := command_list(parser)):
        return {}
    summaries = {one.dest: one.help for one in action._choices_actions}
    groups = COMMAND_GROUPS.get(parser.prog, {"actions": summaries})
    return {
        title: [(name, summaries[name]) for name in " ".join(names).split()]
        for title, names in groups.items()
    }


def _format_subcommand_lists(parser: argparse.ArgumentParser) -> Iterator[str]:
    brief = {
        title: names[1].split() for title, names in COMMAND_GROUPS.get(parser.prog, {}).items()
    }
    for title, rows in command_groups(parser).items():
        names = brief.get(title, [])
        described = [row for row in rows if row[0] not in names]
        if not described:
            yield fill(f"{title}: {', '.join(names)}")
        else:
            more = [("(more)", ", ".join(names))] if names else []
            yield format_section(title, described + more, min_name_columns=8)


def own_actions(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    """Return the documented arguments and options of *parser*, without the common options."""
    return [
        action
        for group in parser._action_groups
        for action in group._group_actions
        if group.title not in COMMON_GROUPS and action.help != argparse.SUPPRESS
        if action.dest != "help" and action.nargs != argparse.PARSER
    ]


def option_help_rows(parser: argparse.ArgumentParser, actions: Iterable[argparse.Action]) -> Rows:
    """Return a (syntax, help text) row for each of the command-line options *actions*."""
    formatter = parser._get_formatter()
    return [
        (_format_argument(one), (one.help and formatter._expand_help(one)) or "") for one in actions
    ]


def _format_argument(action: argparse.Action) -> str:
    choices = action.choices and "{" + ",".join(map(str, action.choices)) + "}"
    value = "" if action.nargs == 0 else action.metavar or choices or action.dest.upper()
    if action.option_strings and action.nargs == "?":
        value = f"[{value}]"
    return f"{', '.join(action.option_strings)} {value}".strip()


def synopsis(parser: argparse.ArgumentParser) -> str:
    """Return a command's usage line, which names only the options that are required."""
    options = [one for one in parser._actions if one.option_strings and one.dest != "help"]
    parts = [parser.prog, *(_format_argument(one) for one in options if one.required)]
    choices = [one._group_actions for one in parser._mutually_exclusive_groups if one.required]
    parts += [f"({' | '.join(map(_format_argument, actions))})" for actions in choices]
    parts += ["[OPTION ...]"] if options else []
    forms = {"?": "[{}]", "+": "{} ...", argparse.PARSER: "{} ...", "None": "{}"}
    for action in parser._get_positional_actions():
        parts.append(forms.get(str(action.nargs), "[{} ...]").format(_format_argument(action)))
    return " ".join(parts)


def fill(text: str, first: str = "", indent: int = 0) -> str:
    """Wrap *text* to the terminal, starting with *first* and indenting the other lines."""
    width = min(shutil.get_terminal_size().columns - 1, _MAX_HELP_COLUMNS)
    return textwrap.fill(
        text,
        max(width, indent + 20),
        initial_indent=first,
        subsequent_indent=" " * indent,
        break_long_words=False,
        break_on_hyphens=False,
    )


def format_section(title: str | None, rows: Rows, min_name_columns: int = 0) -> str:
    """Format *rows* as two columns under *title*; a long name gets a line of its own."""
    lengths = [len(name) for name, _ in rows if len(name) < _MAX_NAME_COLUMNS]
    indent = 6 if title == "examples" else max([min_name_columns, *lengths]) + 4
    lines = []
    for name, text in rows:
        start = f"  {name}  "
        if len(start) > indent:
            # Break a command only before an option, so that it can still be pasted.
            command = fill(re.sub(" (?!--)", "\0", name), "  ", 4)
            lines.append(command.replace("\0", " ").replace("\n", " \\\n"))
            start = ""
        lines.append(fill(text, start.ljust(indent), indent))
    return "\n".join([f"{title}:", *filter(None, lines)]) if rows else ""

"""Help formatting, usage errors, and the help sections that argparse lacks."""

from __future__ import annotations

import argparse
import shutil
import textwrap
from collections.abc import Mapping, Sequence
from typing import Any, NoReturn

from novacron import locales
from novacron.config.errors import closest_match

EXIT_CODES = {
    "0": "success",
    "1": "failure; see standard error",
    "2": "invalid command line",
    "78": "invalid configuration",
}

ENVIRONMENT = {
    "NOVACRON_<SECTION>__<KEY>": "sets a configuration key, e.g. NOVACRON_API__PORT",
    "NOVACRON_CONFIG": "the configuration file, unless --config is given",
    "NOVACRON_DATA_DIR": "the node's data directory (system.data_dir)",
}

_PATH_METAVARS = ("FILE", "PATH", "DIR", "BACKUP", "REFERENCE", "OPTION", "KEY=VALUE")
"""Metavar parts of arguments that may be file names, which are bytes rather than text."""

_MAX_HELP_COLUMNS = 96


class Formatter(argparse.HelpFormatter):
    """A help formatter that fits the terminal and preserves the blocks of :func:`manual`."""

    def __init__(self, prog: str) -> None:
        width = min(shutil.get_terminal_size().columns, _MAX_HELP_COLUMNS + 2) - 2
        super().__init__(prog, max_help_position=28, width=width)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return "\n\n".join(
            "\n".join(self._wrap_row(row, width) for row in block.splitlines())
            if "\n " in block
            else textwrap.fill(block, width, initial_indent=indent, subsequent_indent=indent)
            for block in text.split("\n\n")
        )

    def _wrap_row(self, row: str, width: int) -> str:
        """Wrap a row of a help block, aligning continuation lines with its description."""
        if len(row) <= width:
            return row
        text = row.rfind("  ") + 2  # Where the description starts, if the row has a name.
        if text > width // 2 or not row.startswith(" "):
            return row
        wrapped = textwrap.wrap(
            row, width, subsequent_indent=" " * text, break_long_words=False, break_on_hyphens=False
        )
        return "\n".join(wrapped)


class Parser(argparse.ArgumentParser):
    """An argument parser that reports errors briefly, without usage, and suggests corrections."""

    def error(self, message: str) -> NoReturn:
        self._fail_usage(message, f"see `{self.prog} --help`")

    def _fail_usage(self, message: str, remedy: str) -> NoReturn:
        self.exit(2, f"novacron: {printable(message)}\n  do:  {remedy}\n")

    def parse_known_args(  # type: ignore[override]
        self, args: Sequence[str] | None = None, namespace: argparse.Namespace | None = None
    ) -> tuple[argparse.Namespace, list[str]]:
        found, unknown = super().parse_known_args(args, namespace)
        if unknown:
            # Not in parse_args(), which no longer knows the subcommand.
            self._fail_unknown(unknown)
        return found, unknown

    def _fail_unknown(self, unknown: Sequence[str]) -> NoReturn:
        options = [one.partition("=")[0] for one in unknown if one.startswith("-")]
        known = [name for name in self._option_string_actions if name.startswith("--")]
        if options:
            near = closest_match(options[0].lower(), known)
            self._fail_usage(
                f"unknown option for `{self.prog}`: {', '.join(options)}",
                f"did you mean {near}? See `{self.prog} --help`"
                if near
                else f"see `{self.prog} --help`",
            )
        self._fail_usage(
            f"unexpected argument for `{self.prog}`: {' '.join(unknown)}",
            f"see `{self.prog} --help`",
        )

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        # Arguments for another parser or program are not decoded either.
        is_passed_on = action.nargs in (argparse.PARSER, argparse.REMAINDER)
        if not (is_passed_on or any(word in str(action.metavar) for word in _PATH_METAVARS)):
            try:
                arg_string = locales.decode_argument(arg_string)
            except ValueError as exc:
                raise argparse.ArgumentError(action, str(exc)) from None
        return super()._get_value(action, arg_string)

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if action.choices is None or value in action.choices:
            return
        names = [str(choice) for choice in action.choices]
        near = closest_match(str(value).lower(), names)
        if isinstance(action, argparse._SubParsersAction):
            text = f"unknown command `{self.prog} {value}`"
            if near:
                self._fail_usage(text, f"did you mean `{self.prog} {near}`?")
            # Most likely the value of an option that was given before the action.
            order = f"; options go after the {action.metavar}" if " " in self.prog else ""
            self._fail_usage(text, f"see `{self.prog} --help` for the commands{order}")
        text = f"invalid choice: {value!r} (choose from {', '.join(names)})"
        raise argparse.ArgumentError(action, f"{text}; did you mean {near}?" if near else text)


def printable(text: str) -> str:
    """Replace terminal control characters in *text*, which may come from another host."""
    return "".join(one if locales.is_printable(one) or one == "\n" else "\ufffd" for one in text)


def manual(
    *,
    examples: Sequence[tuple[str, str]] = (),
    files: Mapping[str, str] | None = None,
    environment: Mapping[str, str] | None = None,
    exit_codes: Mapping[str, str] | None = None,
) -> str:
    """Build the help epilog: examples, files, environment and exit codes.

    The last two extend the common defaults; a value of ``""`` removes an entry.
    """
    parts = []
    if examples:
        rows = [f"  {command}\n      {meaning}" for command, meaning in examples]
        parts.append("examples:\n" + "\n".join(rows))
    if files:
        parts.append("files:\n" + _format_rows(files))
    parts.append("environment:\n" + _format_rows({**ENVIRONMENT, **(environment or {})}))
    parts.append("exit codes:\n" + _format_rows({**EXIT_CODES, **(exit_codes or {})}))
    return "\n\n".join(parts)


def _format_rows(entries: Mapping[str, str]) -> str:
    shown = {name: text for name, text in entries.items() if text}
    width = max(map(len, shown), default=0)
    return "\n".join(f"  {name:<{width}}  {text}" for name, text in shown.items())

"""The parts of a manual page that argparse has no place for."""

from __future__ import annotations

import argparse
import shutil
import textwrap
from collections.abc import Mapping, Sequence
from typing import Any, NoReturn

from novacron import locales
from novacron.config.errors import nearest

EXIT_CODES = {
    "0": "done",
    "1": "failed; standard error says what, why and what to do",
    "2": "the command line was wrong",
    "78": "the configuration is invalid",
}

ENVIRONMENT = {
    "NOVACRON_<SECTION>__<KEY>": "sets a configuration key, e.g. NOVACRON_API__PORT",
    "NOVACRON_CONFIG": "the configuration file, where --config names none",
    "NOVACRON_DATA_DIR": "the node's data directory (system.data_dir)",
}

_NAMES_FILES = ("FILE", "PATH", "DIR", "BACKUP", "REFERENCE", "OPTION", "KEY=VALUE")
"""In the metavar of each argument that may be a file name, and so is bytes rather than text."""

_WIDEST = 96
"""Columns that a help text takes at most."""


class Formatter(argparse.HelpFormatter):
    """As wide as the terminal, up to a width that is good to read. Keeps the blocks of :func:`manual`."""

    def __init__(self, prog: str) -> None:
        width = min(shutil.get_terminal_size().columns, _WIDEST + 2) - 2
        super().__init__(prog, max_help_position=28, width=width)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return "\n\n".join(
            "\n".join(self._row(row, width) for row in block.splitlines())
            if "\n " in block
            else textwrap.fill(block, width, initial_indent=indent, subsequent_indent=indent)
            for block in text.split("\n\n")
        )

    def _row(self, row: str, width: int) -> str:
        """A row of a block, continued below its text."""
        if len(row) <= width:
            return row
        text = row.rfind("  ") + 2  # Behind the name, where there is one.
        if text > width // 2 or not row.startswith(" "):
            return row
        wrapped = textwrap.wrap(
            row, width, subsequent_indent=" " * text, break_long_words=False, break_on_hyphens=False
        )
        return "\n".join(wrapped)


class Parser(argparse.ArgumentParser):
    """Says what is wrong with a command line as any other error is said, without a page of usage, and
    names what was probably meant."""

    def error(self, message: str) -> NoReturn:
        self._refuse(message, f"see `{self.prog} --help`")

    def _refuse(self, message: str, remedy: str) -> NoReturn:
        self.exit(2, f"novacron: {printable(message)}\n  do:  {remedy}\n")

    def parse_known_args(  # type: ignore[override]
        self, args: Sequence[str] | None = None, namespace: argparse.Namespace | None = None
    ) -> tuple[argparse.Namespace, list[str]]:
        found, unknown = super().parse_known_args(args, namespace)
        if unknown:
            # Here and not in parse_args(), where the command that was meant is not known any more.
            self._refuse_unknown(unknown)
        return found, unknown

    def _refuse_unknown(self, unknown: Sequence[str]) -> NoReturn:
        options = [one.partition("=")[0] for one in unknown if one.startswith("-")]
        known = [name for name in self._option_string_actions if name.startswith("--")]
        if options:
            near = nearest(options[0].lower(), known)
            self._refuse(
                f"`{self.prog}` has no option {', '.join(options)}",
                f"did you mean {near}? See `{self.prog} --help`"
                if near
                else f"see `{self.prog} --help`",
            )
        self._refuse(
            f"`{self.prog}` does not take {' '.join(unknown)}", f"see `{self.prog} --help`"
        )

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        # What is passed on to another parser or program stays bytes too.
        is_passed_on = action.nargs in (argparse.PARSER, argparse.REMAINDER)
        if not (is_passed_on or any(word in str(action.metavar) for word in _NAMES_FILES)):
            try:
                arg_string = locales.typed_text(arg_string)
            except ValueError as exc:
                raise argparse.ArgumentError(action, str(exc)) from None
        return super()._get_value(action, arg_string)

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if action.choices is None or value in action.choices:
            return
        names = [str(choice) for choice in action.choices]
        near = nearest(str(value).lower(), names)
        if isinstance(action, argparse._SubParsersAction):
            text = f"there is no command `{self.prog} {value}`"
            if near:
                self._refuse(text, f"did you mean `{self.prog} {near}`?")
            # Most likely the value of an option that the command knows behind its action alone.
            order = f"; options stand behind the {action.metavar}" if " " in self.prog else ""
            self._refuse(text, f"`{self.prog} --help` lists what there is{order}")
        text = f"invalid choice: {value!r} (choose from {', '.join(names)})"
        raise argparse.ArgumentError(action, f"{text}; did you mean {near}?" if near else text)


def printable(text: str) -> str:
    """*text* without characters that would steer the terminal: another machine may have sent it."""
    return "".join(one if locales.is_printable(one) or one == "\n" else "\ufffd" for one in text)


def manual(
    *,
    examples: Sequence[tuple[str, str]] = (),
    files: Mapping[str, str] | None = None,
    environment: Mapping[str, str] | None = None,
    exit_codes: Mapping[str, str] | None = None,
) -> str:
    """The text below the options: examples, files, environment, exit codes.

    The last two start from what all commands share; a value of ``""`` leaves an entry out.
    """
    parts = []
    if examples:
        rows = [f"  {command}\n      {meaning}" for command, meaning in examples]
        parts.append("examples:\n" + "\n".join(rows))
    if files:
        parts.append("files:\n" + _rows(files))
    parts.append("environment:\n" + _rows({**ENVIRONMENT, **(environment or {})}))
    parts.append("exit codes:\n" + _rows({**EXIT_CODES, **(exit_codes or {})}))
    return "\n\n".join(parts)


def _rows(entries: Mapping[str, str]) -> str:
    shown = {name: text for name, text in entries.items() if text}
    width = max(map(len, shown), default=0)
    return "\n".join(f"  {name:<{width}}  {text}" for name, text in shown.items())

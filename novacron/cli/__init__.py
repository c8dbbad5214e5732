"""The ``novacron`` command line: parses arguments, calls the API and prints the response.

To add an action, add a ``Command`` to the table at the end of its group's module; see
``storage/replica.py``. A new top-level command is also listed in ``parser.COMMANDS`` and
``manual.COMMAND_GROUPS``. Only the requested command's module is imported, so that the others cost
no start-up time.
"""

from __future__ import annotations

import atexit
import gc
import os
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.cli.finalizers import guard_finalizers
from novacron.system import exits, installation, locales
from novacron.system.standard_streams import ignore_stderr_failures, open_missing, run_with_output

if TYPE_CHECKING:
    import argparse

_LEADING_OPTIONS = ("-c", "--config", "--context", "--project", "--set", "--data-dir", "--log-")
"""Prefixes of the configuration options, which may also precede the command."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line *argv* (default: ``sys.argv[1:]``) and return the exit status."""
    try:
        return _parse_and_run(argv)
    except KeyboardInterrupt:
        if sys.stderr is not None and sys.stderr.isatty():
            print(file=sys.stderr)  # End the line after the terminal's ^C.
        return exits.INTERRUPTED


def _parse_and_run(argv: Sequence[str] | None) -> int:
    if "_ARGCOMPLETE" in os.environ:
        from novacron.cli.completion import complete

        complete()
    if argv is None:
        # Imported objects are never freed, and scanning them takes a tenth of most commands' time.
        gc.set_threshold(100_000)
        atexit.register(gc.freeze)
        os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "__all__")  # as a boot does
        open_missing()
        ignore_stderr_failures()
        guard_finalizers()
        locales.ensure_utf8_mode()
    arguments = list(sys.argv[1:] if argv is None else argv)
    typed = tuple(arguments)
    leading: list[str] = []
    if arguments[:1] and arguments[0].startswith(_LEADING_OPTIONS):
        from novacron.cli.parser import split_leading

        try:
            leading, arguments = split_leading(arguments)
        except SystemExit:  # argparse has printed its message already.
            return exits.USAGE
    if arguments[:1] == ["help"]:
        words = [one for one in arguments[1:] if not one.startswith("-")]
        arguments = ["help", *words] if words in (["all"], ["options"]) else [*words, "--help"]
    if arguments[:1] == ["boot"] and installation.is_client_only():
        from novacron.cli.client_only import host_needed_error
        from novacron.cli.output.failure import print_error

        print_error(host_needed_error("novacron boot"))
        return exits.FAILED
    if arguments[:1] == ["boot"] and not _inspects_boot(arguments):
        # The node parses its own options.
        return exec_node([*leading, *arguments[1:]])

    from novacron.cli.parser import build_parser, with_action
    from novacron.errors import ConfigError, InvalidError, NovaCronError

    try:
        if arguments[:1] == ["boot"]:
            args, leading = _parse_boot_check_options([*leading, *arguments[1:]]), []
        else:
            arguments = with_action(arguments)
            args = build_parser(arguments).parse_args(arguments)
    except SystemExit as exit:  # argparse has printed its message already.
        return exit.code if isinstance(exit.code, int) else exits.USAGE
    try:
        return run_with_output(lambda: _dispatch_cli_command(args, leading, typed), "novacron: ")
    except NovaCronError as error:
        from novacron.cli.output.failure import print_error

        print_error(error)
        invalid = isinstance(error, ConfigError) and isinstance(error, InvalidError)
        return exits.CONFIG if invalid else exits.FAILED


def _dispatch_cli_command(
    args: argparse.Namespace, leading: Sequence[str], typed: Sequence[str]
) -> int:
    """Check the parsed command's context, run it as the proper user and return its exit status."""
    from novacron.cli.admin import dispatch
    from novacron.cli.context_file import check_local
    from novacron.cli.parser import add_leading
    from novacron.system import rights

    # Before add_leading(), which gives every command a `context`.
    args.asks_node = dispatch.asks_node(args)
    add_leading(args, leading)
    args.asks_node = args.asks_node or dispatch.token_asks_node(args)
    if hasattr(args, "decide_asks_node"):  # `logs` reads files or asks a node, by its options.
        args.asks_node = args.decide_asks_node(args)
    if installation.is_client_only():
        from novacron.cli.client_only import check_command

        check_command(args)
        return int(args.run(args))
    # The admin service gets commands that were checked already.
    if hasattr(args, "settings") and not args.asks_node and not rights.can_switch_user():
        check_local(args)
    return dispatch.run(args, typed, lambda: int(args.run(args)))


def _inspects_boot(arguments: Sequence[str]) -> bool:
    """Return whether ``boot`` only inspects the node (--check, --plan or --analyze)."""
    return any(word.partition("=")[0] in ("--check", "--plan", "--analyze") for word in arguments)


def _parse_boot_check_options(options: Sequence[str]) -> argparse.Namespace:
    """Parse `novacron boot` options that check the node, or plan or analyze its startup."""
    from novacron.node.arguments import parse
    from novacron.node.inspect import analyze_earlier_boot, check, show_boot_plan

    args = parse(list(options))
    args.command, args.run = (
        "boot",
        analyze_earlier_boot if args.analyze else show_boot_plan if args.plan else check,
    )
    return args


def exec_node(options: Sequence[str]) -> int:
    """Replace this process with the node, so that signals and systemd reach it directly."""
    os.execv(sys.executable, [sys.executable, "-m", "novacron.boot", *options])

"""``python -m novacron.boot``: boot a node and run it until it is stopped.

Import order matters for speed: modules that a usage error, ``--check`` or a bad configuration does
not need are imported only after those cases have exited.
"""

from __future__ import annotations

import gc

# A boot allocates tens of thousands of long-lived objects, so garbage collection is wasted.
gc.disable()

import os  # noqa: E402
import signal  # noqa: E402
import sys  # noqa: E402

from novacron.boot.module_finder import BOOT_FINDER  # noqa: E402

if __name__ == "__main__":
    BOOT_FINDER.install()

from novacron.system.standard_streams import (  # noqa: E402
    discard_stdout,
    ignore_stderr_failures,
    open_missing,
    run_with_output,
)

open_missing()

# pydantic would spend 18 ms scanning installed packages for plugins, and there are none.
os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "__all__")

from novacron.boot.process_start import process_start  # noqa: E402

START = process_start()
INTERPRETER_SECONDS = START.elapsed()


def exit_on_early_signal(number: int, frame: object) -> None:
    """Exit on a SIGTERM or SIGINT received before the node installs its signal handlers.

    Nothing needs rolling back yet. An exception could surface in the middle of any import.
    """
    os.write(2, b"stopped before the boot began\n")
    os._exit(0)


def main(arguments: list[str] | None = None) -> int:
    """Boot or inspect a node, and return the exit status (0, 1, 2, 3 or 78; see ``--help``)."""
    from novacron.node.arguments import parse

    args = parse(arguments)
    if args.analyze is None and not args.check and not args.plan:
        from novacron.node.run import run

        status = run(args, START, INTERPRETER_SECONDS)
        try:
            sys.stdout.flush()
        except OSError:
            discard_stdout()  # Lost output does not affect the exit status.
        return status
    from novacron.node.inspect import analyze_earlier_boot, check, show_boot_plan

    return run_with_output(
        lambda: (analyze_earlier_boot if args.analyze else show_boot_plan if args.plan else check)(
            args
        )
    )


if __name__ == "__main__":
    ignore_stderr_failures()
    if sys.getfilesystemencoding() != "utf-8" or "utf8" in sys._xoptions:
        from novacron.system import locales

        locales.ensure_utf8_mode()
    signal.signal(signal.SIGTERM, exit_on_early_signal)
    signal.signal(signal.SIGINT, exit_on_early_signal)
    # There is nothing to reload yet; the default would end the process.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    ended = main()
    gc.freeze()  # Skip the final garbage collection over all imported modules.
    sys.exit(ended)

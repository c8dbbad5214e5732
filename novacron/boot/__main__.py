"""``python -m novacron.boot``: boot a node, serve until told to stop.

The order of the imports below is part of the boot's speed: what a usage error, ``--check`` or a bad
configuration does not need is imported after they had their chance to end the process.
"""

from __future__ import annotations

import gc

# A boot makes tens of thousands of objects that stay: collecting garbage among them finds none.
gc.disable()

import os  # noqa: E402
import signal  # noqa: E402
import sys  # noqa: E402

from novacron.standard_streams import (  # noqa: E402
    give_up_output,
    open_missing,
    printing,
    tolerate_lost_errors,
)

open_missing()

# It would look through every installed package for plugins of its own, which there are none of: 18 ms.
os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "__all__")

from novacron.boot.process_start import process_start  # noqa: E402

START = process_start()
INTERPRETER_SECONDS = START.elapsed()


def leave(number: int, frame: object) -> None:
    """SIGTERM or SIGINT before the node handles signals: nothing has been entered, so nothing is
    to be undone. No exception: it could surface in the middle of any import."""
    os.write(2, b"stopped before the boot began\n")
    os._exit(0)


def main(arguments: list[str] | None = None) -> int:
    """Returns the exit status: 0, 1, 2, 3 or 78 as ``--help`` says."""
    from novacron.node.arguments import parse

    args = parse(arguments)
    if args.analyze is None and not args.check and not args.plan:
        from novacron.node.run import run

        status = run(args, START, INTERPRETER_SECONDS)
        try:
            sys.stdout.flush()
        except OSError:
            give_up_output()  # A node goes on without it, and so does its exit status.
        return status
    from novacron.node.inspect import analyze, check, show_plan

    return printing(lambda: (analyze if args.analyze else show_plan if args.plan else check)(args))


if __name__ == "__main__":
    tolerate_lost_errors()
    if sys.getfilesystemencoding() != "utf-8" or "utf8" in sys._xoptions:
        from novacron import locales

        locales.adapt()
    signal.signal(signal.SIGTERM, leave)
    signal.signal(signal.SIGINT, leave)
    # There is nothing to reload yet; the default would end the process.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    ended = main()
    gc.freeze()  # The interpreter's last look for garbage would go through all that was imported.
    sys.exit(ended)

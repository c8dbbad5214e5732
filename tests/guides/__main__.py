"""Follow the guides, and print each command with its real output. Needs root."""

from __future__ import annotations

import argparse
import signal
import sys

from tests.guides.catalog import STORIES
from tests.guides.comparison import shows_failure
from tests.guides.reader import follow, paste


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.guides", description=__doc__)
    parser.add_argument(
        "pages", nargs="*", metavar="PAGE", help="such as backups.md (default: all)"
    )
    parser.add_argument("--write", action="store_true", help="also paste the output into the pages")
    args = parser.parse_args()
    known = {page for story in STORIES for page in story.pages}
    if unknown := set(args.pages) - known:
        parser.error(f"no story has {', '.join(unknown)}")
    wanted, differs = set(args.pages or known), False
    for story in STORIES:
        if not wanted & set(story.pages):
            continue
        for outcome in follow(story.until_last_of(wanted), patience_seconds=0):
            if outcome.page in wanted:
                if outcome.difference():
                    differs = True
                    print(f"# differs from {outcome.page}; exit status {outcome.result.status}")
                print(outcome.real(), end="", flush=True)
                # An error replaces no output: that would make the test expect it.
                shown = outcome.shown.output
                if args.write and (not outcome.result.status or not shown or shows_failure(shown)):
                    paste(outcome)
    return int(differs and not args.write)


signal.signal(signal.SIGTERM, signal.default_int_handler)  # Leave no host behind.
sys.exit(main())

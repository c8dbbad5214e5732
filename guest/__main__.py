"""Entry point of ``python -m guest``, which builds the small guest."""

from __future__ import annotations

import sys
from collections.abc import Callable

from guest.build import GuestError, build


def main(build_guest: Callable[[Callable[[str], None]], object] = build) -> int:
    try:
        build_guest(lambda text: print(text, flush=True))
    except GuestError as exc:
        print(f"guest: {exc}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""Entry point of ``python -m guest``, which builds the small guest."""

from __future__ import annotations

import sys

from guest.build import GuestError, build


def main() -> int:
    try:
        build(lambda text: print(text, flush=True))
    except GuestError as exc:
        print(f"guest: {exc}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""Entry point of ``python -m guest.file_reader``, which builds the file reader."""

from __future__ import annotations

import sys

from guest.build import GuestError
from guest.file_reader.build import build


def main() -> int:
    try:
        build(lambda text: print(text, flush=True))
    except GuestError as exc:
        print(f"guest: {exc}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

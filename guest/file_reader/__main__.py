"""Entry point of ``python -m guest.file_reader``, which builds the file reader."""

from __future__ import annotations

import sys

from guest.__main__ import main
from guest.file_reader.build import build

if __name__ == "__main__":
    sys.exit(main(build))

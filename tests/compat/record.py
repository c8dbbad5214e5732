"""Records what the code offers in ``surfaces/``: ``python -m tests.compat.record``.

Run it at a release, never to silence a test. Every later change is compared with this file. Two nodes
are used twice, because only what both runs agree on can be promised.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.compat.answers import answers
from tests.compat.commands import examples
from tests.compat.members import Members, common
from tests.compat.stored_data import release_name
from tests.compat.surface import SURFACES, today
from tests.compat.vms.answers import vm_answers

_WIDTH = 100


def written(value: Any, indent: int = 0) -> str:
    """JSON with each object on one line if it fits there: a change shows as the line it concerns."""
    text = json.dumps(value, ensure_ascii=False)
    if not isinstance(value, dict) or indent + len(text) <= _WIDTH:
        return text
    members = [
        f"{' ' * (indent + 1)}{json.dumps(name, ensure_ascii=False)}: {written(inner, indent + 1)}"
        for name, inner in value.items()
    ]
    return "{\n" + ",\n".join(members) + "\n" + " " * indent + "}"


def _answers() -> dict[str, Members]:
    with tempfile.TemporaryDirectory() as directory:
        return answers(Path(directory))


def _agreed(ask: Callable[[], dict[str, Members]]) -> dict[str, Any]:
    found = common(ask(), ask())
    return {name: {"members": members} for name, members in found.items()}


def main() -> None:
    release = release_name()
    surface = {
        "release": release,
        **today(),
        "example": examples(),
        "answer": _agreed(_answers),
        "VM answer": _agreed(vm_answers),
    }
    (SURFACES / f"{release}.json").write_text(written(surface) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()

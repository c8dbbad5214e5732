"""Whether the version still names what the checkout offers and stores."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.compat import formats, version
from tests.compat.surface import today


def fixed_by_release() -> dict[str, Any]:
    """What may not change under one version. Not the answers of nodes, which vary by chance:
    their fields are those of the gRPC messages."""
    found = today() | {"format": formats.markers(version.ROOT), "model": formats.models()}
    return json.loads(json.dumps(found))


def changes(recorded: Any, now: Any, place: tuple[str, ...] = ()) -> Iterator[str]:
    """Every difference, additions too. A list of names is a set."""
    if recorded == now:
        return
    at = " > ".join(place)
    if isinstance(recorded, dict) and isinstance(now, dict):
        for name in recorded | now:
            if name in recorded and name in now:
                yield from changes(recorded[name], now[name], (*place, name))
            else:
                yield f"{' > '.join((*place, name))} is {'new' if name in now else 'gone'}"
    elif isinstance(recorded, list) and isinstance(now, list):
        yield from (f"{at} > {one} is new" for one in now if one not in recorded)
        yield from (f"{at} > {one} is gone" for one in recorded if one not in now)
    else:
        yield f"{at} is {now} instead of {recorded}"


def changes_since(root: Path, release: str, now: dict[str, Any]) -> list[str]:
    record = json.loads(version.record_path(root, release).read_text())
    return [*changes({part: record[part] for part in now if part in record}, now)]


def faults(root: Path, now: dict[str, Any]) -> list[str]:
    """Why the checkout at *root*, which offers *now*, may not carry its version."""
    [current] = version.stated(root)
    found = [
        f"{file} states {' and '.join(sorted(stated)) or 'no version'} instead of {current}"
        for file in version.PLACES
        if (stated := version.stated(root, file)) != {current}
    ]
    newest, begin = version.newest_release(root), f"make version ARGS={version.next_version(root)}"
    if current.endswith(version.SUFFIX):
        if version.numbers(current) <= version.numbers(newest):
            found.append(f"{current} is not later than release {newest}: run `{begin}`")
    elif current != newest or not version.record_path(root, current).exists():
        found.append(
            f"{current} is not the newest recorded release: run `make release`, or `{begin}`"
        )
    elif changed := changes_since(root, current, now):
        found += [f"This checkout is called {current}, but differs from that release:", *changed]
        found.append(f"Run `{begin}`. tests/compat/README.md explains why.")
    else:
        found += version.missing_notes(root, current)
    return found

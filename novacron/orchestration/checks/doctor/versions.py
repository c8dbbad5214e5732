"""Version checks: supported dependencies, outdated running code, and differences among nodes."""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, warning
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Node, Peers, PeerStartingError, UnknownRequestError
from novacron.pacing import clock
from novacron.record import Record

PEER_TIMEOUT_SECONDS: Final = 10.0
MAX_SKEW_SECONDS: Final = 2.0
MAX_LISTED_PROBLEMS: Final = 5
PACKAGE_DIRECTORY: Final = Path(__file__).parents[3]


class HostVersions(PeerMessage):
    versions: dict[str, str | None]
    time: float
    """The host's clock, in seconds since the epoch."""


HOST_VERSIONS: Final = PeerCall("host.versions", Empty, HostVersions)


class VersionRange(Record):
    name: str
    oldest: tuple[int, ...]
    newest: tuple[int, ...]
    """A shorter tuple includes all versions with that prefix."""


QEMU: Final = VersionRange("QEMU", (6, 2), (11,))
ETCD: Final = VersionRange("etcd", (3, 4), (3, 6))
PYTHON: Final = VersionRange("Python", (3, 11), (3, 14))


def check_version_supported(supported: VersionRange, version: str) -> Finding | None:
    name, oldest, newest = supported
    numbers = tuple(int(number) for number in re.findall(r"\d+", version)[:2])
    span = " to ".join(".".join(map(str, end)) for end in (oldest, newest))
    if numbers < oldest:
        return failed(
            f"{name.lower()}.too_old", f"{name} {version} is too old", f"install {name} {span}"
        )
    if numbers[: len(newest)] > newest:
        return warning(
            f"{name.lower()}.too_new",
            f"{name} {version} is newer than this release of NovaCron supports",
            f"upgrade NovaCron, or install {name} {span}",
        )
    return None


def code_fingerprint(directory: Path) -> str:
    """Return a hash that changes whenever the code in *directory* is replaced. Blocks."""
    digest = hashlib.sha256()
    for parent, directories, files in os.walk(directory):
        directories[:] = sorted(set(directories) - {"__pycache__", "node_modules"})
        for name in sorted(files):
            if name.endswith((".py", ".so")):
                with contextlib.suppress(FileNotFoundError):
                    status = os.stat(os.path.join(parent, name))
                    digest.update(repr((parent, name, status.st_size, status.st_mtime_ns)).encode())
    return digest.hexdigest()


async def check_peers(peers: Peers, own: Mapping[str, str | None]) -> Finding:
    """Compare the other nodes' versions with *own*, and their clocks with this host's."""
    problems: dict[str, list[str]] = {"unreachable": [], "clock": [], "versions": []}

    async def compare_version_and_clock(node: Node) -> None:
        sent_at = clock.wall()
        theirs = await HOST_VERSIONS.call(
            peers, node.id, Empty(), timeout_seconds=PEER_TIMEOUT_SECONDS
        )
        # Their clock was read at some moment between the request and the response.
        skew = theirs.time - min(max(theirs.time, sent_at), clock.wall())
        if abs(skew) > MAX_SKEW_SECONDS:
            direction = "ahead" if skew > 0 else "behind"
            problems["clock"].append(f"the clock of {node.name} is {abs(skew):.0f} s {direction}")
        if different := _differences(own, theirs.versions):
            problems["versions"].append(f"{node.name} has {different}")

    nodes = peers.all_nodes()
    _, failures = await ask_each(
        nodes, compare_version_and_clock, limit_seconds=PEER_TIMEOUT_SECONDS
    )
    for node, error in failures.items():
        if isinstance(error, UnknownRequestError):
            problems["versions"].append(f"{node.name} runs an older NovaCron")
        elif isinstance(error, PeerStartingError):
            problems["unreachable"].append(f"{error.what}: {error.why}")
        else:
            problems["unreachable"].append(f"{node.name} is unreachable")
    remedies = {
        "unreachable": "run `novacron doctor` on each unreachable host",
        "clock": "run a time service on every host",
        "versions": "upgrade the older hosts: VMs may not migrate to an older version",
    }
    kinds = [kind for kind, found in problems.items() if found]
    if not kinds:
        others = "the other node has" if len(nodes) == 1 else f"{len(nodes)} other nodes have"
        return ok(f"{others} the same versions and time")
    lines = [line for kind in kinds for line in sorted(problems[kind])]
    more = (
        f"; and {len(lines) - MAX_LISTED_PROBLEMS} more" if len(lines) > MAX_LISTED_PROBLEMS else ""
    )
    return warning(
        f"peers.{kinds[0]}",
        "; ".join(lines[:MAX_LISTED_PROBLEMS]) + more,
        "; ".join(remedies[kind] for kind in kinds),
    )


def _differences(own: Mapping[str, str | None], theirs: Mapping[str, str | None]) -> str:
    """Describe the version differences from a peer, ignoring QEMU and etcd patch releases."""
    found = []
    for name, here in own.items():
        there = theirs.get(name)
        parts = None if name == "NovaCron" else 2
        if here and there and here.split(".")[:parts] != str(there).split(".")[:parts]:
            found.append(f"{name} {there} (here {here})")
    return ", ".join(found)

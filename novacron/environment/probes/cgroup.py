"""Reads the cgroup limits of this process, for cgroup v1, v2 and hybrid hosts.

The effective limit is the smallest from the process's group up to the mount. Inside a container,
limits above the container's own groups are not visible.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator

from novacron.environment.fact import Value
from novacron.environment.host_files import HostFiles
from novacron.environment.probes.hardware import parse_cpu_list
from novacron.record import Record
from novacron.system.mountinfo import MOUNTINFO, Mount, parse_mountinfo

NO_LIMIT_BYTES = 2**62
"""cgroup v1 writes "no limit" as about 2**63; the exact value depends on the page size."""


class Limits(Record):
    """The effective cgroup limits; None if unlimited or the controller is absent."""

    cpus: float | None
    memory_bytes: int | None
    pids: int | None
    cpuset: int | None
    """CPUs in the group's cpuset; the affinity of the process already honours it."""
    versions: tuple[int, ...]  # 1, 2, or both on a hybrid host
    path: str  # of the memory controller's group, for messages; empty without one


class Membership(Record):
    controllers: frozenset[str]  # empty for version 2
    path: str


def parse_membership(text: str) -> list[Membership]:
    """Parse ``/proc/self/cgroup``, skipping malformed lines."""
    found = []
    for line in text.splitlines():
        parts = line.split(":", 2)
        if len(parts) == 3 and parts[0].isdigit() and parts[2].startswith("/"):
            controllers = frozenset(parts[1].split(",")) - {""}
            found.append(Membership(controllers, parts[2]))
    return found


def parse_limit(text: str | None) -> int | None:
    """Parse a cgroup byte or process limit; None means unlimited. Raises ValueError if invalid."""
    text = (text or "").strip()
    if text in ("", "max", "-1"):
        return None
    value = _parse_number(text)
    return value if value < NO_LIMIT_BYTES else None


def parse_cpu_max(text: str | None) -> float | None:
    """Parse cgroup v2 ``cpu.max`` into a CPU count, or None if unlimited. Raises ValueError."""
    words = (text or "").split()
    if not words or words[0] == "max":
        return None
    return _quota_to_cpus(
        _parse_number(words[0]), _parse_number(words[1]) if len(words) > 1 else 100_000
    )


def parse_cpu_quota(quota: str | None, period: str | None) -> float | None:
    """Convert a cgroup v1 CFS quota and period to CPUs, or None if unlimited. Raises ValueError."""
    quota, period = (quota or "").strip(), (period or "").strip()
    if quota in ("", "-1") or not period:
        return None
    return _quota_to_cpus(_parse_number(quota), _parse_number(period))


def group_directories(path: str, mount: Mount) -> list[str]:
    """Return the directory of the cgroup *path*, followed by its parents up to the mount.

    *path* and the mount's root are relative to the reader's cgroup namespace. For a group outside
    the mount (``/../..``, or another container's), only the mount itself is returned.
    """
    path, root = posixpath.normpath(path), posixpath.normpath(mount.root)
    if root != "/":
        inside = path == root or path.startswith(root + "/")
        path = path[len(root) :] if inside else "/"
    parts = [part for part in path.split("/") if part]
    if ".." in parts:
        parts = []
    return [posixpath.join(mount.point, *parts[:count]) for count in range(len(parts), -1, -1)]


def read_limits(host: HostFiles) -> Limits:
    """Return this process's effective cgroup limits. Raises OSError or ValueError, never guesses."""
    memberships = parse_membership(host.read("/proc/self/cgroup"))
    mounts = parse_mountinfo(host.read(MOUNTINFO))
    groups = dict(_controller_directories(memberships, mounts))
    cpu, memory = groups.get("cpu", []), groups.get("memory", [])
    pids, cpuset = groups.get("pids", []), groups.get("cpuset", [])
    unified = groups.get("", [])

    def read_in_each_cgroup(where: list[str], name: str) -> Iterator[str | None]:
        return (host.read_optional(f"{path}/{name}") for path in where)

    cpus = [parse_cpu_max(text) for text in read_in_each_cgroup(unified, "cpu.max")]
    cpus += [
        parse_cpu_quota(quota, period)
        for quota, period in zip(
            read_in_each_cgroup(cpu, "cpu.cfs_quota_us"),
            read_in_each_cgroup(cpu, "cpu.cfs_period_us"),
            strict=True,
        )
    ]
    sizes = [parse_limit(text) for text in read_in_each_cgroup(unified, "memory.max")]
    sizes += [parse_limit(text) for text in read_in_each_cgroup(memory, "memory.limit_in_bytes")]
    counts = [parse_limit(text) for text in read_in_each_cgroup(unified + pids, "pids.max")]
    sets = [*read_in_each_cgroup(unified[:1], "cpuset.cpus.effective")]
    sets += read_in_each_cgroup(cpuset[:1], "cpuset.effective_cpus")
    sets += read_in_each_cgroup(cpuset[:1], "cpuset.cpus")
    named = next((text for text in sets if text), None)
    home = memory or unified
    return Limits(
        min((value for value in cpus if value is not None), default=None),
        min((value for value in sizes if value is not None), default=None),
        min((value for value in counts if value is not None), default=None),
        len(parse_cpu_list(named)) if named else None,
        tuple(
            version
            for version, there in ((1, bool(groups.keys() - {""})), (2, bool(unified)))
            if there
        ),
        home[0] if home else "",
    )


def top_directories(host: HostFiles) -> dict[str, str]:
    """Return by controller the topmost cgroup that this process sees; v2 has the empty name."""
    memberships = parse_membership(host.read_optional("/proc/self/cgroup") or "")
    mounts = parse_mountinfo(host.read(MOUNTINFO))
    return {name: found[-1] for name, found in _controller_directories(memberships, mounts)}


def probe_cgroup(host: HostFiles) -> Value:
    """Return this process's cgroup limits on CPUs, memory and processes."""
    found = read_limits(host)
    return found._asdict() | {"versions": list(found.versions)}


def _controller_directories(
    memberships: list[Membership], mounts: list[Mount]
) -> Iterator[tuple[str, list[str]]]:
    """Yield each cgroup controller with its directories; cgroup v2 has the empty name."""
    for membership in memberships:
        for mount in mounts:
            if not membership.controllers:
                if mount.type == "cgroup2":
                    yield "", group_directories(membership.path, mount)
                    break
            elif mount.type == "cgroup" and membership.controllers <= set(mount.options):
                for controller in membership.controllers:
                    yield controller, group_directories(membership.path, mount)
                break


def _quota_to_cpus(quota: int, period: int) -> float:
    if period <= 0 or quota <= 0:
        raise ValueError(f"not a CPU quota: {quota} of {period}")
    return quota / period


def _parse_number(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 20):
        raise ValueError(f"a cgroup limit is not a number: {text[:40]!r}")
    return int(text)

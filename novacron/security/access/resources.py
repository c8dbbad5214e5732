"""``kind:name`` patterns that restrict a token to certain projects, tenants and directories.

A pattern matches one resource, a directory tree, or a prefix ending in ``*`` (alone: everything).
A caller with ``project:NAME`` patterns is a *member*, and has no patterns of other kinds.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Sequence

from novacron.parsing.project_names import PROJECT_PATTERN
from novacron.security.errors import TokenInvalidError

UNRESTRICTED: tuple[str, ...] = ("*",)
MAX_PATTERNS = 32
"""Per token. Each pattern is compared with each resource of a call."""
MAX_PATTERN_LENGTH = 512

_TENANT = re.compile(r"[A-Za-z0-9._-]{1,64}|[A-Za-z0-9._-]{0,63}\*")

KINDS = ("tenant", "directory", "project")  # the resource kinds that a token can be restricted to
_PROJECT = "project:"
STAMP = "@"
"""A stored token has ``project:NAME@CREATED``, so that a later project of that name is not its own."""


def project(name: str) -> str:
    """Return the resource name of a project."""
    return _PROJECT + name


def is_member(patterns: Sequence[str]) -> bool:
    """Return whether *patterns* restrict a caller to projects."""
    return is_restricted(patterns, "project")


def projects_in(patterns: Iterable[str]) -> list[str]:
    """Return the names of the projects among *patterns*."""
    named = (one for one in patterns if one.startswith(_PROJECT))
    return [without_stamp(one).removeprefix(_PROJECT) for one in named]


def without_stamp(pattern: str) -> str:
    """Return a stored *pattern* as it was given."""
    return pattern.partition(STAMP)[0] if pattern.startswith(_PROJECT) else pattern


def tenant(name: str) -> str:
    """Return the resource name of a tenant, as used in authorization checks."""
    return f"tenant:{name}"


def directory(path: str) -> str:
    """Return the resource name of an absolute directory *path*, normalized lexically."""
    return f"directory:{posixpath.normpath('/' + path.lstrip('/'))}"


def is_restricted(patterns: Sequence[str], kind: str = "") -> bool:
    """Return whether *patterns* restrict access, optionally for one resource *kind*."""
    if "*" in patterns:
        return False
    return not kind or any(pattern.startswith(f"{kind}:") for pattern in patterns)


def matches(pattern: str, resource: str) -> bool:
    """Return whether *resource* matches *pattern*."""
    if pattern in ("*", resource):
        return True
    if pattern.endswith("*"):
        # The prefix must include the kind, e.g. `tenant:`.
        prefix = pattern[:-1]
        return ":" in prefix and resource.startswith(prefix)
    if pattern.startswith("directory:"):
        return resource.startswith(pattern.rstrip("/") + "/")
    return False


def check_patterns(patterns: Iterable[str]) -> tuple[str, ...]:
    """Return resource patterns normalized, sorted and deduplicated, or raise TokenInvalidError."""
    unique = sorted({_normalize_resource_pattern(pattern) for pattern in patterns})
    if not unique:
        raise _invalid_token_error(
            "the resource list is empty", "specify a resource, or omit the list"
        )
    if len(unique) > MAX_PATTERNS:
        raise _invalid_token_error(
            f"{len(unique)} resources given, but the limit is {MAX_PATTERNS}",
            "specify a parent directory, or a prefix ending in *",
        )
    if 0 < len(projects_in(unique)) < len(unique):
        raise _invalid_token_error(
            "a project's token cannot have other kinds of resource", "create a token for each"
        )
    return UNRESTRICTED if "*" in unique else tuple(unique)


def _normalize_resource_pattern(pattern: str) -> str:
    kind, _, name = pattern.partition(":")
    if pattern == "*":
        return pattern
    if len(pattern) > MAX_PATTERN_LENGTH or not pattern.isprintable():
        raise _invalid_token_error(
            f"a resource must be at most {MAX_PATTERN_LENGTH} printable characters", "shorten it"
        )
    if kind == "project":
        short, stamped, created = name.lower().partition(STAMP)
        if not re.fullmatch(PROJECT_PATTERN, short) or (stamped and not created.isdecimal()):
            raise _invalid_token_error(
                f"invalid project name {name[:80]!r}", "see `novacron project list`"
            )
        return pattern.lower()
    if kind == "tenant":
        if _TENANT.fullmatch(name) is None:
            raise _invalid_token_error(
                f"invalid tenant name {name[:80]!r}",
                "use 1 to 64 of A-Z a-z 0-9 . _ -, with a trailing * to match a prefix",
            )
        return pattern
    if kind == "directory":
        if not name.startswith("/"):
            raise _invalid_token_error(
                f"the directory {name[:80]!r} is not absolute", "start the path with /"
            )
        if ".." in name.split("/"):
            raise _invalid_token_error(
                f"the directory {name[:80]!r} contains ..", "use the resolved path"
            )
        if name.endswith("*"):
            parent, _, start = name[:-1].rpartition("/")
            return f"{directory(parent).rstrip('/')}/{start}*"
        return directory(name)
    raise _invalid_token_error(
        f"unknown resource kind in {pattern[:80]!r}",
        "use project:NAME, tenant:NAME, directory:/PATH, or * for everything",
    )


def _invalid_token_error(why: str, remedy: str) -> TokenInvalidError:
    return TokenInvalidError("cannot create the token", why=why, remedy=remedy)

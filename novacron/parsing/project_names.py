"""The full name of a VM, network or image, which says what project it belongs to.

``shop_web`` is ``web`` in the project ``shop``. Names in the project ``default`` have no prefix, and
no other name may contain an underscore. So full names are unique wherever names had to be, and a
task, event or trash entry belongs to the project of the name that it carries. Unlike a slash
or a colon, the underscore is harmless in URLs, file names and QEMU's options.
"""

from __future__ import annotations

from typing import Final

DEFAULT_PROJECT: Final = "default"
PROJECT_PATTERN: Final = r"^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$"
SEPARATOR: Final = "_"
MAX_SHORT_NAME_LENGTH: Final = 63
TEST_PROJECT_MARK: Final = "Made by `novacron cluster test`"
"""How the description of a test's project begins."""
TEST_PROJECT_PREFIX: Final = "novacron-test-"


def project_of(name: str) -> str:
    """Return the project that a full *name* belongs to."""
    project, separator, _ = name.partition(SEPARATOR)
    return project.lower() if separator else DEFAULT_PROJECT


def is_test_project(project: str) -> bool:
    """Return whether *project* is named like that of a `novacron cluster test`: by eight hex digits."""
    digits = project.removeprefix(TEST_PROJECT_PREFIX)
    return digits != project and len(digits) == 8 and not digits.strip("0123456789abcdef")


def short_name(name: str) -> str:
    """Return *name* without its project, as the guest and the project's members know it."""
    _, separator, rest = name.partition(SEPARATOR)
    return rest if separator else name


def full_name(project: str, name: str) -> str:
    """Return the full name of *name*, which is in *project* unless it names a project itself."""
    return in_project(project_of(name) if SEPARATOR in name else project, name)


def in_project(project: str, name: str) -> str:
    """Return the full name that *name*, of whichever project, would have in *project*."""
    short = short_name(name)
    # `default_blog_web` names nothing. Without its prefix it would name a VM of blog.
    is_bare = project == DEFAULT_PROJECT and SEPARATOR not in short
    return short if is_bare else f"{project}{SEPARATOR}{short}"


def name_beside(original: str, name: str) -> str:
    """Return the full name of a copy or a new *name*, by default in the project of *original*."""
    return full_name(project_of(original), name)


def with_project(name: str) -> str:
    """Return the full *name* with its project in front, even if that is ``default``."""
    return f"{project_of(name)}{SEPARATOR}{short_name(name)}"


def with_suffix(name: str, suffix: str) -> str:
    """Return ``NAME-SUFFIX`` in the same project, with the name cut short as far as necessary."""
    stem = short_name(name)[: MAX_SHORT_NAME_LENGTH - 1 - len(suffix)].rstrip(".-")
    return full_name(project_of(name), f"{stem}-{suffix}")


def relative_name(project: str, name: str) -> str:
    """Return the shortest text that means the full *name* in a call within *project*."""
    if project_of(name) == project:
        return short_name(name)
    return name if SEPARATOR in name else f"{DEFAULT_PROJECT}{SEPARATOR}{name}"


def name_for(reader: str, name: str, kind: str) -> str:
    """Return *name*, of a *kind* such as VM, for a message about the full name *reader*."""
    return name if project_of(name) == project_of(reader) else f"a {kind} of another project"

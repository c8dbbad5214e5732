"""Tells the project of an image's user from its description, which is all that nodes exchange."""

from __future__ import annotations

from collections.abc import Callable

from novacron.parsing.project_names import project_of


def is_user_in(user: str, is_wanted: Callable[[str], bool]) -> bool:
    """Return whether the project of *user*, such as ``the replica of shop_web (b)``, is wanted.

    Each description has the VM's full name before any brackets, or else counts as in ``default``.
    """
    words = user.partition(" (")[0].split()
    return is_wanted(project_of(next((one for one in words if "_" in one and "." not in one.partition("_")[0]), "")))

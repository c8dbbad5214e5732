"""Tells the project of an image's user from its description, which is all that nodes exchange."""

from __future__ import annotations

from collections.abc import Callable

from novacron.parsing.project_names import project_of


def is_user_in(user: str, is_wanted: Callable[[str], bool]) -> bool:
    """Return whether the project of *user*, such as ``the replica of shop_web (b)``, is wanted.

    The VM's full name is the last word before any brackets. Without one it counts as in ``default``.
    """
    return is_wanted(project_of(user.partition(" (")[0].rpartition(" ")[2]))

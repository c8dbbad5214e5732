"""The title of a task, from the one that its class declares."""

from __future__ import annotations

from novacron.tasks.kinds import traits_of


def title_of(kind: str, subject: str, node: str = "") -> str:
    """Return what a task does, such as ``Creating web``. One without a subject is about its *node*."""
    if title := traits_of(kind).title:
        return title.format(subject or node or "the node")
    return " of ".join(filter(None, (kind, subject)))  # A kind of a later release.

"""Applies the rule that each collection declares for `cluster backup` and `cluster restore`. Pure."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from novacron.cluster.collections.collection import (
    PREFIX,
    SECRET_SUFFIX,
    VOTERS_ONLY_PREFIX,
    Access,
    Collection,
    Decision,
    Note,
    Omitted,
    Saved,
    T,
    prefix_of,
)
from novacron.cluster.state.backup_file import Backup, backup_restore_error
from novacron.cluster.state.store import Put, check_commit
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses


class RestorePlan(Record):
    puts: list[Put]
    notes: dict[str, responses.RecordNote]
    """By key, for the puts that an operator knows by a name."""
    skipped: list[str]
    left_out: Counter[Access]
    """The records that would return if their kind of access were allowed."""


class RecordKinds:
    """All collections of this release.

    The records of a later release's collection are saved unless they hold secrets, and return
    unless they grant access.
    """

    def __init__(self, collections: Iterable[Collection[Any]]) -> None:
        self.by_prefix = {one.prefix: one for one in sorted(collections, key=lambda one: one.name)}

    def prefixes(self, access: Access) -> list[str]:
        return [
            prefix
            for prefix, one in self.by_prefix.items()
            if isinstance(one.backup_rule, Saved) and one.backup_rule.access == access
        ]

    def split(self, live: Mapping[str, bytes]) -> tuple[dict[str, bytes], dict[str, Note]]:
        """Return the records that a backup holds, and its :attr:`Backup.omitted`."""
        records: dict[str, bytes] = {}
        omitted: dict[str, Note | None] = {}
        for key, value in live.items():
            prefix = prefix_of(key)
            collection = self.by_prefix.get(prefix)
            if collection is not None and isinstance(collection.backup_rule, Omitted):
                omitted |= _describe_omitted(collection, collection.backup_rule, key, value)
            elif prefix.endswith(f"{SECRET_SUFFIX}/"):
                omitted[prefix] = Note(f"the {_kind_of(key)} of a later release")
            else:
                records[key] = value
        return records, {key: note for key, note in omitted.items() if note is not None}

    def lacking(self, backup: Backup, live: Mapping[str, bytes]) -> list[responses.RecordNote]:
        """Return what neither *backup* nor *live* has, or every kind that an earlier file lacks."""
        if backup.omitted is None:
            return [
                _view(prefix, one.backup_rule.kind)
                for prefix, one in self.by_prefix.items()
                if isinstance(one.backup_rule, Omitted) and one.backup_rule.kind is not None
            ]
        present = {*live, *map(prefix_of, live)}
        return [_view(key, note) for key, note in backup.omitted.items() if key not in present]

    def plan(
        self,
        saved: Mapping[str, bytes],
        live: Mapping[str, bytes],
        allowed: Mapping[Access, bool],
        now: float,
    ) -> RestorePlan:
        """Return what a restore of *saved* writes. Raises StateError for an invalid record."""
        restore, plan = _Restore(saved, live, now), RestorePlan([], {}, [], Counter())
        for key, value in saved.items():
            if not key.startswith(PREFIX):
                raise backup_restore_error(f"the backup contains the invalid key {key[:64]!r}")
            check_commit((), [Put(key, value)])
            collection = self.by_prefix.get(prefix_of(key))
            if collection is None:
                if key not in live and not key.startswith(VOTERS_ONLY_PREFIX):
                    plan.puts.append(Put(key, value))
                    plan.notes[key] = _view(key, Note(f"{key}, a record of another release"))
            elif isinstance(rule := collection.backup_rule, Saved):
                if rule.if_missing is None and key not in live:
                    plan.puts.append(Put(key, value))
                elif decision := restore.decide(collection, rule, key):
                    plan.skipped.extend(decision.skipped)
                    if decision.record is None:
                        continue
                    if rule.access and key not in live and not allowed[rule.access]:
                        plan.left_out[rule.access] += 1
                        continue
                    plan.puts.append(restore.put(collection, key, decision))
                    if decision.note is not None:
                        plan.notes[key] = _view(key, decision.note)
        return plan


class _Restore:
    """Implements :class:`Restore`. It decodes each collection, and decides on each record, once."""

    def __init__(self, saved: Mapping[str, bytes], live: Mapping[str, bytes], now: float) -> None:
        self.now = now
        self._saved = saved
        self._live = live
        self._saved_views: dict[str, dict[str, Any]] = {}
        self._live_views: dict[str, dict[str, Any]] = {}
        self._decisions: dict[str, Decision] = {}

    def saved(self, collection: Collection[T]) -> Mapping[str, T]:
        return _decoded(collection, self._saved, self._saved_views)

    def live(self, collection: Collection[T]) -> Mapping[str, T]:
        return _decoded(collection, self._live, self._live_views)

    def decision(self, collection: Collection[Any], key: str) -> Decision | None:
        full_key, rule = collection.prefix + key, collection.backup_rule
        if full_key in self._live or full_key not in self._saved or not isinstance(rule, Saved):
            return None
        if full_key not in self._decisions:
            if (record := self.saved(collection).get(key)) is None:
                # Its rule cannot disarm what it cannot read.
                why = f"record {key} of the {collection.name}: this release cannot read it"
                found = Decision(None, skipped=(why,))
            else:
                found = rule.if_missing(self, key, record) if rule.if_missing else Decision(record)
            self._decisions[full_key] = found
        return self._decisions[full_key]

    def decide(self, collection: Collection[T], rule: Saved[T], full_key: str) -> Decision | None:
        """Return the decision on a saved record; None if the cluster keeps its own."""
        key = full_key.removeprefix(collection.prefix)
        if full_key not in self._live or rule.if_present is None:
            return self.decision(collection, key)
        saved, live = self.saved(collection).get(key), self.live(collection).get(key)
        return None if saved is None or live is None else rule.if_present(saved, live)

    def put(self, collection: Collection[Any], full_key: str, decision: Decision) -> Put:
        """Return the write of a decision. An unchanged record keeps the bytes of its release."""
        key = full_key.removeprefix(collection.prefix)
        if decision.record == self.saved(collection)[key]:
            return Put(full_key, self._saved[full_key])
        return collection.put(key, decision.record)


def _decoded(
    collection: Collection[T], records: Mapping[str, bytes], views: dict[str, dict[str, Any]]
) -> dict[str, T]:
    if collection.prefix not in views:
        view = views[collection.prefix] = {}
        for key, value in records.items():
            if key.startswith(collection.prefix):
                with contextlib.suppress(ValueError):  # The nodes ignore it too.
                    view[key.removeprefix(collection.prefix)] = collection.decode(value)
    return views[collection.prefix]


def _describe_omitted(
    collection: Collection[T], rule: Omitted[T], key: str, value: bytes
) -> dict[str, Note | None]:
    if rule.describe is not None:
        with contextlib.suppress(ValueError):  # An unreadable record counts for its whole kind.
            record = collection.decode(value)
            return {key: rule.describe(key.removeprefix(collection.prefix), record)}
    return {collection.prefix: rule.kind}


def _kind_of(key: str) -> str:
    return prefix_of(key).split("/")[-2].removesuffix(SECRET_SUFFIX)


def _view(key: str, note: Note) -> responses.RecordNote:
    return {"kind": _kind_of(key), "text": note.text, "command": note.command}

"""Which operations take a key, what is stored for one, and how many there may be."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from typing import Any, get_args
from unittest.mock import MagicMock

import pytest
from pydantic import BaseModel

from novacron.api.errors import InvalidRequestError
from novacron.api.operations import build_table
from novacron.api.operations.operation import SECRET_RESPONSES
from novacron.api.repeats import records
from novacron.api.repeats.attempt import Attempts
from novacron.api.repeats.inquiry import Inquiry, may_have_pruned
from novacron.api.repeats.records import KeyRecord, parse_key, why_no_room
from novacron.files.stored import new_id
from novacron.orchestration.nodes.calls import AttemptQuery
from novacron.security.access.policy import RULES
from novacron.security.access.roles import Role

OPERATIONS = build_table(MagicMock())
SUSPECT = re.compile(
    "secret|passw|phrase|token|credential|seed|stdout|stderr|output|user_data"
    "|(^|_)(keys?|keyring|codes?|data|url|uri|pem)$"
)
HARMLESS = {
    "code",  # Of an error.
    "key",  # Of the configuration.
    "host_key",  # The public half, as is the next.
    "public_key",
    "for_data",
    "created_tokens",  # Without their secrets, as is the next.
    "tokens",
    "tokens_left_out",
    "token_expires_at",
    "password_in_seed",  # Yes or no.
}


def field_names(annotation: Any, seen: set[type]) -> Iterator[str]:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        if annotation not in seen:
            seen.add(annotation)
            for name, field in annotation.model_fields.items():
                yield name
                yield from field_names(field.annotation, seen)
    else:
        for argument in get_args(annotation):
            yield from field_names(argument, seen)


def suspects(response: type[BaseModel]) -> set[str]:
    names = set(field_names(response, set())) - HARMLESS
    return {name for name in names if SUSPECT.search(name) and not name.startswith("has_")}


def test_no_response_that_is_stored_has_a_field_for_a_secret() -> None:
    """Add the response to SECRET_RESPONSES, or the field to HARMLESS."""
    stored = {
        one.name: suspects(one.answer_record()) for one in OPERATIONS if one.repeats == "replayed"
    }
    # A directory's URL has only a host and a port.
    assert {name: fields for name, fields in stored.items() if fields} == {
        "directory.test": {"url"}
    }


def test_the_search_finds_the_secrets_of_the_withheld_responses() -> None:
    found = {
        one.answer: suspects(one.answer_record()) for one in OPERATIONS if one.repeats == "withheld"
    }
    assert found.keys() == SECRET_RESPONSES
    # Those have the claims of somebody's login, and the names of a guest's files.
    plain = {name for name, fields in found.items() if not fields}
    assert plain == {"ProviderTest", "SavedFolder", "SavedVolumeList"}


def test_every_change_of_a_known_caller_takes_a_key() -> None:
    changes = [one for one in OPERATIONS if RULES[one.action].changes and one.dry_run != "always"]
    anonymous = {one.name for one in changes if RULES[one.action].role is Role.ANONYMOUS}
    refused = {one.name for one in changes if not one.takes_idempotency_key}
    assert refused == anonymous | {"node.join", "cluster.recover"}


@pytest.mark.parametrize("header", [b"a-1", b" a-1 ", b'"a-1"'])
def test_a_key_may_be_quoted_or_padded(header: bytes) -> None:
    assert parse_key(header) == "a-1"


@pytest.mark.parametrize("header", [b"", b'""', b"x" * 256, "é".encode(), b"a\tb"])
def test_an_unusable_key_is_refused(header: bytes) -> None:
    with pytest.raises(InvalidRequestError, match="Idempotency-Key"):
        parse_key(header)


def test_a_large_response_is_not_stored() -> None:
    claim = KeyRecord(attempt="a", node="n", expires_at=1, owner="o", request="r", rights="r")
    small, large = ({"text": os.urandom(size).hex()} for size in (1000, 10_000))
    assert claim.done_with(small, is_secret=False).stored_response() == small
    assert claim.done_with(large, is_secret=False).response == ""


def test_heavy_users_lock_nobody_out_and_members_leave_room_for_administrators() -> None:
    shard: list[tuple[str, int]] = []

    def fill(owner: str, *, is_member: bool) -> int:
        before = len(shard)
        while not why_no_room(shard, owner, is_member=is_member):
            shard.append((owner, 500))
        return len(shard) - before

    assert [fill(f"member {n}", is_member=True) for n in range(5)] == [96, 96, 64, 8, 8]
    assert [fill(f"further {n}", is_member=True) for n in range(20)][-1] == 0
    assert [fill(f"admin {n}", is_member=False) for n in range(20)] == [8] * 16 + [0] * 4
    assert len(shard) * records.MIN_CHARGE_BYTES == records.SHARD_BYTES


def test_a_missing_task_proves_nothing_once_the_history_has_turned_over() -> None:
    ended: Any = [{"finished_at": 100.0 + number} for number in range(10)]
    assert may_have_pruned(ended, 10, since=50.0)
    assert not may_have_pruned(ended, 10, since=100.5)
    assert not may_have_pruned(ended, 500, since=50.0)


def test_an_old_task_that_awaits_its_rollback_does_not_vouch_for_the_history() -> None:
    services, stuck = MagicMock(), MagicMock(id="stuck")
    services.orchestration.context.settings.keep_tasks = 10
    tasks = services.orchestration.host.tasks
    tasks.unreadable, tasks.has.return_value = (), False
    newer = [{"id": str(number), "finished_at": 100.0} for number in range(10)]
    tasks.list.return_value = [*newer, {"id": stuck.id, "finished_at": 1.0}]
    query = AttemptQuery(attempt=new_id(), tasks_since=50.0)
    for unfinished, state in ([], "unchanged"), ([stuck], "unknown"):
        tasks.unfinished.return_value = unfinished
        assert Inquiry(services, Attempts("a")).report(query).state == state


def test_a_long_plan_is_shortened_so_that_its_response_is_stored() -> None:
    effects = [{"vm_id": new_id(), "outcome": "ends"} for _ in range(1000)]
    response = {"deleted": "nightly", "plan": {"effects": effects, "omitted": 7}}
    claim = KeyRecord(attempt="1", node="a", expires_at=0, owner="", request="", rights="")
    stored = claim.done_with(response, is_secret=False).stored_response()
    kept = stored["plan"]["effects"]
    assert kept
    assert stored == {**response, "plan": {"effects": kept, "omitted": 1007 - len(kept)}}
    assert kept == effects[: len(kept)]
    assert len(response["plan"]["effects"]) == 1000

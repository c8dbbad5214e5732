"""The record of a key, and the rules for its name, lifetime and size."""

from __future__ import annotations

import hashlib
import hmac
import json
import re
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, Literal

from pydantic import Field, ValidationError

from novacron.api.errors import InvalidRequestError
from novacron.api.json_text import encode
from novacron.files.stored import Stored
from novacron.units import KIB

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.caller import Caller

PREFIX: Final = "idempotency/"
"""Outside the collections, so that neither their local copies nor a cluster backup have keys."""
LIFETIME_SECONDS: Final = 24 * 3600.0
MAX_KEY_CHARS: Final = 255
MAX_RESPONSE_BYTES: Final = 8 * KIB  # As stored, which is compressed.
FACTS: Final = ("name", "id", "new_name", "new_id", "task")
"""What the audit record of a replay repeats of the first."""

# Keys spread evenly over 256 shards. A new key reads only its own shard, to apply these limits
# and to delete what has expired there, so no node keeps a count or lists all keys.
MIN_CHARGE_BYTES: Final = KIB
OWNER_BYTES: Final = 96 * KIB
CROWDED_BYTES: Final = 256 * KIB
LIGHT_USE_BYTES: Final = 8 * KIB
"""What each owner may still have in a crowded shard, so that heavy users lock nobody out."""
MEMBERS_BYTES: Final = 384 * KIB
"""From here on, the room is for those with a role in the cluster."""
SHARD_BYTES: Final = 512 * KIB


class KeyRecord(Stored):
    state: Literal["claimed", "begun", "done"] = "claimed"
    attempt: str
    """A UUID, new whenever the key is claimed."""
    node: str
    """The id of the node that has claimed the key, or begun the change."""
    expires_at: float
    owner: str
    """A digest of whose share the key counts against."""
    request: str
    """See :func:`fingerprint`."""
    rights: str
    """A digest of the caller's projects at the time."""
    begun_at: float = 0.0  # By the clock of `node`.
    finds_task: bool = False
    """Whether the change consists of tasks on `node` whose ids derive from `attempt`."""
    facts: dict[str, str] = Field(default_factory=dict)
    response: str = ""  # Empty if it is withheld.

    def encode(self) -> bytes:
        return self.model_dump_json(exclude_defaults=True).encode()

    def with_facts(self, facts: Mapping[str, object]) -> KeyRecord:
        noted = {name: str(facts[name])[:200] for name in FACTS if name in facts}
        return self.model_copy(update={"facts": self.facts | noted})

    def done_with(self, response: Mapping[str, object], *, is_secret: bool) -> KeyRecord:
        stored = "" if is_secret else _packed(response)
        record = self.with_facts({"id": response["id"]}) if "id" in response else self
        return record.model_copy(update={"state": "done", "response": stored})

    def stored_response(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(zlib.decompress(b64decode(self.response)))
        return found


def _packed(response: Mapping[str, Any]) -> str:
    """Return "" if it is too large. A plan gives up its mildest effects first, and counts them."""
    while len(packed := b64encode(zlib.compress(encode(response))).decode()) > MAX_RESPONSE_BYTES:
        plan = response.get("plan")
        if not (isinstance(plan, Mapping) and (effects := plan.get("effects"))):
            return ""
        kept = effects[: len(effects) // 2]
        omitted = plan["omitted"] + len(effects) - len(kept)
        response = {**response, "plan": {**plan, "effects": kept, "omitted": omitted}}
    return packed


def live_record(value: bytes, now: float) -> KeyRecord | None:
    """Return the record in *value*, unless it has expired or is unreadable."""
    try:
        record = KeyRecord.model_validate_json(value)
    except ValidationError:
        return None
    return record if record.expires_at > now else None


def parse_key(header: bytes) -> str:
    """Return the key in a header, in which it may be quoted. Raises InvalidRequestError."""
    key = header.decode("latin-1").strip()
    if len(key) > 1 and key[0] == key[-1] == '"':
        key = key[1:-1]
    if len(key) > MAX_KEY_CHARS or not re.fullmatch("[ -~]+", key):
        fault = f"must be 1 to {MAX_KEY_CHARS} printable ASCII characters, such as a UUID"
        raise InvalidRequestError([("header.Idempotency-Key", fault)])
    return key


def digest(*parts: str) -> str:
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:32]


def record_name(caller: Caller, key: str) -> str:
    hashed = digest(caller.principal.kind, caller.principal.name, key)
    return f"{PREFIX}{hashed[:2]}/{hashed[2:]}"


def shard_of(name: str) -> str:
    return name[: name.rindex("/") + 1]


def fingerprint(caller: Caller, key: str, operation: str, node: str, request: BaseModel) -> str:
    """Return what tells one request from another.

    It is keyed with the caller's token, of which the cluster state has only another hash. So
    whoever reads the record cannot try out passwords against it.
    """
    fields = request.model_dump(mode="json", exclude_unset=True)
    text = json.dumps(
        [key, operation, caller.principal.project, node.lower(), fields], sort_keys=True
    )
    secret = hashlib.sha256(f"idempotency {caller.credential}".encode()).digest()
    return hmac.new(secret, text.encode(), "sha256").hexdigest()[:32]


def why_no_room(shard: Iterable[tuple[str, int]], owner: str, *, is_member: bool) -> str:
    """Return why *owner* gets no further key in a *shard* of owners and sizes; "" if it does."""
    own = total = 0
    for one, size_bytes in shard:
        charge = max(size_bytes, MIN_CHARGE_BYTES)
        total += charge
        own += charge if one == owner else 0
    if own >= OWNER_BYTES or (total >= CROWDED_BYTES and own >= LIGHT_USE_BYTES):
        return "the caller has used up its share of the keys of the last 24 hours"
    if total >= (MEMBERS_BYTES if is_member else SHARD_BYTES):
        return "the keys of the last 24 hours fill the room for them"
    return ""

"""What peers say about trust, read by a node of another release."""

from __future__ import annotations

from typing import Any

import pytest

from novacron.cluster.errors import TrustMessageError
from novacron.cluster.trust.messages import (
    Report,
    Sign,
    Signed,
    State,
    encode_trust_message,
    unpack,
)
from novacron.protocol.frames import encode_payload


def test_a_field_of_a_newer_release_is_ignored_and_a_missing_one_refused() -> None:
    state = State(1, True, 2, 3, "hash")
    assert unpack(State, encode_payload({**state._asdict(), "newer": 4})) == state
    less = {name: value for name, value in state._asdict().items() if name != "roots"}
    with pytest.raises(TrustMessageError):
        unpack(State, encode_payload(less))


@pytest.mark.parametrize(
    ("message", "wrong"),
    [
        (State(1, True, 2, 3, ""), {"number": -1, "roots": True, "issues": 1, "issuer": "x" * 65}),
        (Sign(b"r", b"c", b"p", False), {"request": b"", "proof": b"p" * 513}),
        (Report(1, b"c", b"p", True), {"number": 2**63, "certificate": b"c" * 16385}),
        (Signed(b"c", ["name"]), {"certificate": "text", "left_out": [1]}),
    ],
)
def test_each_field_is_held_to_its_type_and_limits(message: Any, wrong: dict[str, Any]) -> None:
    assert unpack(type(message), encode_trust_message(message)) == message
    for name, value in wrong.items():
        with pytest.raises(TrustMessageError, match=name):
            unpack(type(message), encode_payload({**message._asdict(), name: value}))

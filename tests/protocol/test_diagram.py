from __future__ import annotations

from pathlib import Path

import pytest

from novacron.protocol.codes import ErrorCode, GoodbyeReason
from novacron.protocol.frames import HEADER_BYTES, MAX_DEPTH, MAX_ITEMS, MAX_TEXT_BYTES
from novacron.protocol.messages import MESSAGES
from novacron.protocol.session import MAX_HANDSHAKE_BYTES, MAX_PINGS_PER_SECOND
from tests.protocol.diagram import state_diagram

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "peer-protocol.md"


def test_the_diagram_of_the_page_is_the_one_of_the_tables() -> None:
    assert f"```mermaid\n{state_diagram()}```\n" in PAGE.read_text()


@pytest.mark.parametrize(
    "fact",
    [
        *(f"| {kind.type} | {kind.__name__} |" for kind in MESSAGES),
        *(f"| {code.value} | {code.name.lower()} |" for code in ErrorCode),
        *(f"| {reason.value} | {reason.name.lower()} |" for reason in GoodbyeReason),
        f"{HEADER_BYTES} bytes",
        f"at most {MAX_DEPTH} levels",
        f"at most {MAX_ITEMS} values",
        f"{MAX_TEXT_BYTES} bytes",
        f"{MAX_HANDSHAKE_BYTES} bytes",
        f"{MAX_PINGS_PER_SECOND} pings a second",
    ],
)
def test_the_page_states_what_the_code_does(fact: str) -> None:
    assert fact in PAGE.read_text()


@pytest.mark.parametrize("kind", MESSAGES)
def test_the_page_names_every_field(kind: type) -> None:
    text = PAGE.read_text()
    for name in kind._fields:  # type: ignore[attr-defined]
        assert f"`{name}`" in text

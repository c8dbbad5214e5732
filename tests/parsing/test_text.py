"""Text as people save and type it."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.parsing.text import as_utf8, decode, parse_duration, parse_rate, parse_size, unquote


@given(
    st.text(st.characters(min_codepoint=32, exclude_categories=["Cs"]), max_size=20),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]),
)
def test_what_begins_with_ascii_is_read_in_every_encoding_of_windows(
    text: str, encoding: str
) -> None:
    text = "a" + text
    assert decode(text.encode(encoding)) == text
    assert as_utf8(text.encode(encoding)) == text.encode()


def test_another_encoding_is_refused_or_left_alone() -> None:
    with pytest.raises(UnicodeDecodeError):
        decode("Zürich".encode("latin-1"))
    assert as_utf8(b"Z\xfcrich") == b"Z\xfcrich"


@pytest.mark.parametrize("text", ["", "5", "m", "5x", "5 mx", "-5m", "5m x", "1,5h", "٣m"])
def test_what_is_no_time_with_a_unit_is_none(text: str) -> None:
    assert parse_duration(text) is None


@given(st.text(max_size=12))
def test_no_text_does_anything_but_be_read_or_refused(text: str) -> None:
    for read in (parse_duration, parse_size, parse_rate):
        found = read(text)
        assert found is None or found >= 0
    assert len(unquote(text)) <= len(text)


def test_only_quotes_around_the_whole_are_taken_away() -> None:
    assert unquote(' "a b" \r\n') == "a b"
    assert unquote('"a","b"') == '"a","b"'
    assert unquote('"') == '"'

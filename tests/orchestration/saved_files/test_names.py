from pathlib import PureWindowsPath
from urllib.parse import unquote_to_bytes

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from novacron.orchestration.saved_files import names
from novacron.vm.errors import VmInvalidError
from novacron.vm.file_reader.entries import is_name

NAMES = (st.binary(max_size=12) | st.text("%2eF.\\: ü\n", max_size=6).map(str.encode)).filter(
    is_name
)


@settings(derandomize=True)
@given(st.lists(NAMES, max_size=3))
def test_every_path_survives_as_text(path):
    text = names.format_path(tuple(path))
    assert names.parse_path(text.encode().decode()) == tuple(path)
    assert len(text.splitlines()) == 1


@settings(derandomize=True)
@given(NAMES)
def test_a_portable_name_is_one_name_under_windows(name):
    text = names.portable(name)
    assert PureWindowsPath(text).parts == (text,)
    assert text == text.rstrip(". ")
    assert unquote_to_bytes(text) == name  # So no two names get the same one.


@pytest.mark.parametrize(
    ("name", "escaped", "portable"),
    [
        ("über 100%.txt".encode(), "über 100%25.txt", "über 100%.txt"),
        (b"a:b", "a:b", "a%3Ab"),
        (b"a%3Ab", "a%253Ab", "a%253Ab"),
        (b"a%3ab", "a%253ab", "a%253ab"),
        (b"caf\xe9", "caf%E9", "caf%E9"),
        (b"..\\..\\x", "..\\..\\x", "..%5C..%5Cx"),
        ("a\u202etxt.exe".encode(), "a%E2%80%AEtxt.exe", "a%E2%80%AEtxt.exe"),
        (b"a\r\nb", "a%0D%0Ab", "a%0D%0Ab"),
    ],
)
def test_only_what_must_be_is_escaped(name, escaped, portable):
    assert (names.escape(name), names.portable(name)) == (escaped, portable)
    assert unquote_to_bytes(escaped) == name


@pytest.mark.parametrize("text", ["/..", "a/./b", "/%2e%2E", "/a%2Fb", "/a%00", "x" * 1025])
def test_a_path_that_is_not_of_names_is_refused(text):
    with pytest.raises(VmInvalidError, match="invalid path"):
        names.parse_path(text)

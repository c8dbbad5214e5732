"""What people type and save for `novacron backup`."""

import argparse
from unittest.mock import Mock

import pytest

from novacron.cli.backups.commands import with_whole_listing
from novacron.cli.backups.schedules import parse_time_of_day, parse_weekdays
from novacron.cli.backups.targets import read_secret
from novacron.cli.client import NodeClient
from novacron.errors import NovaCronError
from novacron.vm.errors import ListingIncompleteError, VmUnresponsiveError


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["", "\n", " \r\n\r\n"])
def test_a_password_is_the_same_however_it_was_saved(tmp_path, encoding, end):
    (tmp_path / "file").write_bytes(f"größe 1{end}".encode(encoding))
    assert read_secret(str(tmp_path / "file")) == "größe 1"


@pytest.mark.parametrize(("content", "cause"), [(b"\n", "empty"), (b"gr\xf6\xdfe", "UTF-8")])
def test_an_unusable_password_file_is_refused(tmp_path, content, cause):
    (tmp_path / "file").write_bytes(content)
    with pytest.raises(NovaCronError, match=cause):
        read_secret(str(tmp_path / "file"))


def test_times_and_weekdays():
    typed = ["2:00", " 02.30", "23", "12am", "12:15 PM", "9pm"]
    assert " ".join(map(parse_time_of_day, typed)) == "02:00 02:30 23:00 00:00 12:15 21:00"
    assert parse_weekdays("Fri-Mon, wednesday") == ["mon", "wed", "fri", "sat", "sun"]
    for text in ("", "24:00", "13pm", "2:5", "s", "mon-"):
        for parse in (parse_time_of_day, parse_weekdays):
            with pytest.raises(argparse.ArgumentTypeError):
                parse(text)


def test_a_listing_is_repeated_only_while_it_gets_further():
    further, stuck = (
        NodeClient.error_from_problem(Mock(), "list", 503, {"code": kind.code})
        for kind in (ListingIncompleteError, VmUnresponsiveError)
    )
    client = Mock(get=Mock(side_effect=[further, further, {"backups": []}, further, stuck]))
    assert with_whole_listing(client.get) == {"backups": []}
    with pytest.raises(NovaCronError) as caught:
        with_whole_listing(client.get)
    assert caught.value is stuck

"""Sizes as people type them."""

from __future__ import annotations

import argparse

import pytest

from novacron.cli.sizes import parse_disk_size, parse_memory, parse_size

GIB = 1024**3


@pytest.mark.parametrize(
    "text",
    ["2G", "2g", "2GB", "2gb", "2GiB", "2Gi", "2 G", " 2G ", "2.0G", "2048", "2048M", "2048 MB"],
)
def test_the_same_size_in_every_spelling(text: str) -> None:
    assert parse_memory(text) == 2 * GIB


def test_fractions_bytes_and_large_disks() -> None:
    assert parse_size("1.5G") == 3 * GIB // 2
    assert parse_size(".5T") == 512 * GIB
    assert parse_size("2147483648B") == 2 * GIB
    assert parse_disk_size("20480") == 20 * GIB


@pytest.mark.parametrize(
    ("read", "text", "hint"),
    [
        (parse_memory, "2", "use 2G"),
        (parse_memory, "2048B", "at least 32M"),
        (parse_disk_size, "20", "20G for GiB; use 20M for MiB"),
        (parse_size, "1,5G", "use 1.5G"),
        (parse_size, "lots", "use 20G, 512M or 1.5G"),
        (parse_size, "", "use 20G"),
        (parse_size, "-2G", "use 20G"),
        (parse_size, "0G", "is zero"),
        (parse_size, "9999999999T", "too large"),
    ],
)
def test_a_mistake_is_answered_with_an_example(read: object, text: str, hint: str) -> None:
    assert callable(read)
    with pytest.raises(argparse.ArgumentTypeError) as caught:
        read(text)
    assert hint in str(caught.value)

"""The options that give the other site's pool or network for one of this site's."""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from novacron.cli.stored import ArgumentError


def parse_pairs(text: str, form: str = "HERE=THERE") -> list[tuple[str, str]]:
    if text.strip().lower() == "none":
        return []
    pairs = [tuple(map(str.strip, part.split("="))) for part in text.split(",")]
    if not all(len(pair) == 2 and all(pair) for pair in pairs):
        raise argparse.ArgumentTypeError(f"{text!r}: expected {form}, or none")
    return [(pair[0], pair[1]) for pair in pairs]


def as_map(pairs: Sequence[tuple[str, str]] | None, flag: str) -> dict[str, str] | None:
    found = dict(pairs or ())
    for here, there in pairs or ():
        if found[here] != there:
            raise ArgumentError(f"{flag} maps {here} twice", remedy="keep one of the two")
    return None if pairs is None else found

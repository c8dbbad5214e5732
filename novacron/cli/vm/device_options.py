"""The options that choose a VM's disk buses and NIC models."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from functools import partial
from typing import get_args

from novacron.cli.options import Option, option
from novacron.vm.settings import DiskBus, NicModel

BUSES, MODELS = get_args(DiskBus), get_args(NicModel)


def choice_option(syntax: str, choices: Sequence[str], help: str) -> Option:
    return option(syntax, help, choices=choices, type=str.lower, newer=True)


def change_option(syntax: str, choices: Sequence[str], what: str) -> Option:
    """Declare an option of ``vm edit`` that collects (device, choice) pairs."""
    help = f"for a stopped VM's {what}: {', '.join(choices)} (repeatable)"
    return option(syntax, help, action="append", type=partial(_parse_change, choices), newer=True)


def _parse_change(choices: Sequence[str], text: str) -> tuple[str, str]:
    device, _, choice = (part.strip() for part in text.lower().rpartition("="))
    if choice not in choices:
        raise argparse.ArgumentTypeError(f"{text!r}: expected one of {', '.join(choices)}")
    return device or "*", choice

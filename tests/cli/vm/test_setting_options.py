"""The options that the settings of a VM declare."""

import pytest

from novacron.cli.parser import build_parser
from novacron.cli.vm.setting_options import given_settings


@pytest.mark.parametrize(
    ("words", "labels"),
    [("--where none", {}), ("--where rack=2 --where zone=none", {"rack": "2", "zone": "none"})],
)
def test_where_takes_labels_or_none(words, labels):
    args = build_parser().parse_args(["vm", "edit", "db", *words.split()])
    assert given_settings(args) == {"where": labels}

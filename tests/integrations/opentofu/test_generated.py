"""What the provider shares with the node is current. These tests need no Go."""

import argparse
import json
import re
import runpy
from pathlib import Path

import pytest

from novacron.cli import sizes
from novacron.cli.dwcp.transfer_arguments import parse_rate
from novacron.cli.sites.arguments import parse_seconds
from novacron.cli.vm.arguments import parse_bits_per_second
from novacron.config.provenance import OTHER_VARIABLES
from novacron.parsing.project_names import full_name, relative_name

ROOT = Path(__file__).resolve().parents[3]
VECTORS = json.loads((ROOT / "tests/vectors/spellings.json").read_text())
PARSERS = {
    "size": sizes.parse_size,
    "memory": sizes.parse_memory,
    "disk_size": sizes.parse_disk_size,
    "duration": parse_seconds,
    "rate": parse_rate,
    "bit_rate": parse_bits_per_second,
}


@pytest.fixture(scope="module")
def generator():
    return runpy.run_path(str(ROOT / "tools/generate/provider.py"))


def test_the_routes_and_types_are_what_the_api_says(generator):
    for path, text in generator["rendered"]().items():
        assert path.read_text() == text, "run make docs"


def test_the_use_of_an_operation_that_does_not_exist_is_an_error(generator):
    with pytest.raises(LookupError, match="OpVmFly"):
        generator["render"]({"paths": {}, "components": {"schemas": {}}}, {"OpVmFly"})


@pytest.mark.parametrize("kind", PARSERS)
def test_the_vectors_are_the_rules_of_the_command_line(kind):
    def parse(text):
        try:
            return PARSERS[kind](text)
        except argparse.ArgumentTypeError:
            return None

    cases = VECTORS["quantities"][kind]
    assert {text: parse(text) for text in cases} == cases


def test_the_vectors_are_the_rules_of_full_names():
    for case in VECTORS["names"]:
        assert full_name(case["project"], case["text"]) == case["full"]
        assert relative_name(case["project"], case["full"]) == case["relative"]


def test_the_command_line_does_not_warn_of_the_variables_of_the_provider():
    settings = (ROOT / "integrations/opentofu/internal/provider/settings.go").read_text()
    assert {"NOVACRON_TOKEN"} < set(re.findall(r"NOVACRON_[A-Z_]+", settings)) <= OTHER_VARIABLES

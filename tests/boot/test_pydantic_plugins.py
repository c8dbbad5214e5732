"""Pydantic's plugin loader is imported without importlib.metadata, which still works afterwards."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import sys
from novacron.boot.pydantic_plugins import import_loader_without_metadata
import_loader_without_metadata()
import pydantic
assert pydantic.TypeAdapter(int).validate_python("7") == 7
print("importlib.metadata" in sys.modules)
import importlib.metadata
assert importlib.metadata.version("pydantic") == pydantic.VERSION
assert importlib.metadata.entry_points(group="console_scripts")
"""


@pytest.mark.parametrize(("disabled", "imported"), [("__all__", "False"), ("logfire", "True")])
def test_only_a_node_without_plugins_skips_the_import(disabled, imported):
    environment = {**os.environ, "PYDANTIC_DISABLE_PLUGINS": disabled}
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True)
    assert output.strip() == imported

"""The resource novacron_vm keeps up with the settings of a VM. These tests need no Go."""

import re
import runpy
from pathlib import Path

import pytest

from novacron.orchestration.frame.requests import CreateVm, NewNic
from novacron.vm.settings import SETTINGS

ROOT = Path(__file__).resolve().parents[3]
FIELDS = (ROOT / "integrations/opentofu/internal/vms/fields.go").read_text()


@pytest.fixture(scope="module")
def generator():
    return runpy.run_path(str(ROOT / "tools/generate/provider_settings.py"))


def test_each_setting_and_field_of_a_new_vm_is_offered_or_excluded(generator):
    fields = {**SETTINGS, **CreateVm.model_fields}
    assert not generator["undecided"](fields), "decide in tools/generate/provider_settings.py"
    assert generator["undecided"]({**fields, "colour": None}) == {"colour"}


def test_nothing_is_listed_in_vain(generator):
    offered, by_hand, excluded = map(generator.get, ("OFFERED", "WRITTEN_BY_HAND", "EXCLUDED"))
    assert offered <= SETTINGS.keys()
    assert sorted([*offered, *by_hand, *excluded]) == sorted(CreateVm.model_fields)
    assert all(excluded.values())
    attributes = {*re.findall(r'\{name: "(\w+)"', FIELDS)}
    assert {*by_hand.values()} - attributes == {"password"}  # It is write-only, in password.go.


def test_each_field_of_a_new_nic_is_offered():
    assert NewNic.model_fields.keys() <= {*re.findall(r'api: "(\w+)"', FIELDS)}


def test_the_generated_attributes_are_current(generator):
    assert generator["TARGET"].read_text() == generator["rendered"](), "run make docs"

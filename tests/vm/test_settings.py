"""A VM setting is declared in one place, and states which releases can hold it."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Annotated, get_args

import pytest
from pydantic import BaseModel

from novacron.files.stored import Stored
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Disk, Hardware, Snapshot, Vm
from novacron.vm.versions import SPEC_VERSION, Since, check_receiver, required_version

ROOT = Path(__file__).parents[2]

WITH_A_NEW_SETTING = '''
import argparse, importlib.util, json, runpy, sys

found = importlib.util.find_spec("novacron.vm.settings")
source = open(found.origin).read().replace("    cpus: Annotated[", """\\
    sockets_count: Annotated[
        int, Since(2), Setting("Sockets.", Option("--sockets", "sockets", "hardware"), ge=1, le=4)
    ] = 1
    cpus: Annotated[""")
sys.modules[found.name] = module = importlib.util.module_from_spec(found)
exec(source, vars(module))

from novacron.cli.parser import build_parser
from novacron.cli.vm.setting_options import given_settings

parser = build_parser()
created = given_settings(parser.parse_args("vm create web --sockets 2".split()))
changed = given_settings(parser.parse_args("vm edit web --sockets 3".split()))

from types import SimpleNamespace
from novacron.api.operations.response_models import VmSummary
from novacron.orchestration.frame.requests import CreateVm, EditVm
from novacron.orchestration.vms import blueprint, views
from novacron.orchestration.host.inventory import Inventory
from novacron.vm.spec import Vm

inventory = Inventory(None, print)
vm = blueprint.build_vm(CreateVm(name="web", disk_bytes=2**20, **created), inventory, "pc")
stored = json.loads(vm.model_dump_json())
edited = blueprint.apply_edit(Vm.model_validate(stored), EditVm(vm="web", **changed), inventory)
messages = runpy.run_path("tools/generate/proto.py")["Messages"]("")
for record in (CreateVm, EditVm, VmSummary):
    messages.add(record.__name__, record.model_json_schema(), record is not VmSummary)
print(json.dumps({
    "stored": [stored["sockets_count"], stored["spec_version"]],
    "snapshot": vm.hardware().sockets_count,
    "view": views._vm_settings_as_json(edited, listed=True)["sockets_count"],
    "needs_restart": blueprint.needs_restart(vm, edited),
    "schema": CreateVm.model_json_schema()["properties"]["sockets_count"],
    "grpc": [name for name, text in messages.texts.items() if "sockets_count" in str(text)],
}))
'''


@pytest.mark.slow
def test_one_declaration_reaches_every_interface():
    done = subprocess.run(
        [sys.executable, "-c", WITH_A_NEW_SETTING], cwd=ROOT, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    seen = json.loads(done.stdout)
    schema = {"default": 1, "minimum": 1, "maximum": 4, "description": "Sockets."}
    assert seen.pop("schema").items() >= schema.items()
    assert seen == {
        "stored": [2, 2],
        "snapshot": 2,
        "view": 3,
        "needs_restart": True,
        "grpc": ["CreateVm", "EditVm", "VmSummary"],
    }


def test_a_spec_states_the_lowest_version_that_holds_it():
    plain = Vm(name="web", memory_bytes=2**26, related_ids={"db": "1"})
    protected = plain.model_copy(update={"protect": True})
    assert [vm.model_dump()["spec_version"] for vm in (plain, protected)] == [1, 2]
    stored = Vm.model_validate_json(protected.model_dump_json())
    assert stored == protected
    assert required_version(stored.model_copy(update={"protect": False})) == 1
    check_receiver(plain, 1, "cannot migrate web", "old")
    with pytest.raises(VmUnavailableError, match="--protect"):
        check_receiver(protected, 1, "cannot migrate web", "old")


def test_a_new_field_counts_at_any_depth():
    class NewDisk(Disk):
        cache: Annotated[str, Since(7)] = "none"

    def in_a_snapshot(**more):
        disk = NewDisk(name="root", file="f", size_bytes=1, slot=10, **more)
        then = Snapshot(name="s", disks={}, hardware=Hardware(memory_bytes=1, disks=(disk,)))
        return Vm(name="web", memory_bytes=1, snapshots=(then,))

    assert required_version(in_a_snapshot()) == 1
    assert required_version(in_a_snapshot(cache="unsafe")) == 7


HARDWARE = (
    "cpus memory_bytes machine_type cpu_model firmware kernel initrd append display disks nics"
)
FIRST_VERSION = {
    "Disk": "id name pool file format size_bytes kind image slot",
    "Publish": "protocol host_address host_port guest_port",
    "Nic": "id kind bridge mac publish slot",
    "Hardware": HARDWARE,
    "Snapshot": "id name created_at parent disks memory memory_bytes paused_seconds hardware",
    "Move": "id node node_name state shared drained",
    "Taken": "node node_name at replica_at",
    "Vm": f"{HARDWARE} spec_version id name created_at pool snapshots current image ssh_keys user_data "
    "wanted restart_needed restart autostart after ready near away_from where network_bps on_node_loss "
    "replicate_seconds on_host_shutdown taken move",
}


def unmarked(kind) -> set[str]:
    """The later fields in *kind*, at any depth, that state no version of this release."""
    if not (isinstance(kind, type) and issubclass(kind, BaseModel)):
        return set().union(*map(unmarked, get_args(kind)))
    found = set()
    for name, field in kind.model_fields.items():
        if name in FIRST_VERSION.get(kind.__name__, "").split():
            found |= unmarked(field.annotation)
        elif not any(
            isinstance(one, Since) and one.version <= SPEC_VERSION for one in field.metadata
        ):
            found.add(f"{kind.__name__}.{name}")
    return found


def test_every_later_field_states_its_version():
    class Forgetful(Stored):
        tpm: bool = False

    assert unmarked(tuple[Forgetful | None, ...]) == {"Forgetful.tpm"}
    assert unmarked(Vm) == set()

"""The frame of the VM layer: features get the Host, and name the few other things that they need."""

from __future__ import annotations

from novacron.node.composition import component_classes
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.host import Host
from novacron.orchestration.host.hooks import Hook, Hooks
from tests.architecture.tree import python_files

LAYER = [path for path in python_files("novacron") if path.parts[1] == "orchestration"]


def test_the_host_never_grows() -> None:
    assert Host._fields == (
        "records",
        "events",
        "inventory",
        "tasks",
        "pools",
        "hypervisor",
        "admission",
        "power",
    )


def test_each_feature_declares_when_it_loads() -> None:
    features = [one for one in component_classes() if issubclass(one, Feature)]
    assert {one.name for one in features if one.loads is Loads.BEFORE_READY} == {
        "vms",
        "vm_metrics",
    }
    assert {one.name for one in features if "is_needed_by_running_vms" in vars(one)} == {
        *("fence", "nodes", "guest_networks", "failover"),
        *("replication", "migration", "backups", "sources", "ceph", "lvm"),
    }


def test_every_upward_call_is_a_hook() -> None:
    others = [name for name, hook in vars(Hooks()).items() if not isinstance(hook, Hook)]
    assert others == ["promises"]  # A hook for each feature.


def test_each_package_with_wiring_is_a_component_of_the_node() -> None:
    wired = {".".join(path.parts[2:-1]) for path in LAYER if path.name == "wiring.py"} - {"host"}
    features = [one for one in component_classes() if issubclass(one, Feature)]
    assert sorted(one.__module__ for one in features) == sorted(
        f"novacron.orchestration.{package}.component" for package in wired
    )

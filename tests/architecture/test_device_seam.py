"""Only its own module knows an optional device, such as the TPM. All others walk over the devices."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from novacron.vm.devices.device import OptionalDevice
from novacron.vm.devices.registry import OPTIONAL_DEVICES
from novacron.vm.settings import SETTINGS
from tests.architecture.tree import product_sources

REGISTRY = Path("novacron/vm/devices/registry.py")
HOLD_NO_VM = (Path("novacron/cli"), Path("novacron/vm/foreign"), Path("novacron/vm/sources"))
"""Commands show or take the setting, and readers find it in another product's descriptor or host."""


def questions(source: str, setting: str) -> list[int]:
    """The lines that read *setting*, or that name something after its device.

    To declare it, to set it, or to pass it on under its own name is no question.
    """
    nodes = list(ast.walk(ast.parse(source)))
    passed = [one.value for one in nodes if isinstance(one, ast.keyword) and one.arg == setting]
    for node in nodes:
        if isinstance(node, ast.Dict):
            pairs = zip(node.keys, node.values, strict=True)
            passed += [value for key, value in pairs if _is_text(key, setting)]
    lines = set()
    for node in nodes:
        if isinstance(node, ast.Attribute) and node.attr == setting and node in passed:
            continue
        is_named = any(setting in name.lower() for name in _names(node))
        if is_named or any(_is_text(key, setting) for key in _keys(node)):
            lines.add(getattr(node, "lineno", 0))
    return sorted(lines)


def _names(node: ast.AST) -> list[str]:
    match node:
        case ast.Name(id=name, ctx=ast.Load()) | ast.Attribute(attr=name) | ast.arg(arg=name):
            return [name]
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef() | ast.alias():
            return [node.name]
        case ast.ImportFrom(module=str(module)):
            return [module]
    return []


def _keys(node: ast.AST) -> list[ast.expr]:
    """What *node* looks up or compares."""
    match node:
        case ast.Subscript(ctx=ast.Load()):
            return [node.slice]
        case ast.Compare():
            return [node.left, *node.comparators]
        case ast.Call():
            return node.args
    return []


def _is_text(node: ast.expr | None, text: str) -> bool:
    return isinstance(node, ast.Constant) and node.value == text


@pytest.mark.parametrize(
    "line",
    [
        "if vm.tpm: pass",
        "count = len(taps) + vm.tpm",
        "spec['tpm']",
        "spec.get('tpm')",
        "getattr(vm, 'tpm')",
        "'tpm' in spec",
        "isinstance(device, Tpm)",
        "from novacron.vm import swtpm",
        "from novacron.vm.devices.tpm import STATE_BYTES",
        "pools.tpm_copies.discard(id)",
        "def required_packages(*, tpm): pass",
        "Vm(tpm=not source.tpm)",
    ],
)
def test_the_search_finds_each_way_to_ask(line: str) -> None:
    assert questions(line, "tpm") == [1]


@pytest.mark.parametrize(
    "line", ["tpm: bool = False", "{'tpm': True}", "Vm(tpm=source.tpm)", "{'tpm': vm.tpm}"]
)
def test_the_search_allows_declaring_and_setting(line: str) -> None:
    assert questions(line, "tpm") == []


@pytest.mark.parametrize("device", OPTIONAL_DEVICES, ids=lambda device: device.setting)
def test_nothing_outside_a_device_asks_for_it(device: OptionalDevice) -> None:
    own = Path(*type(device).__module__.split(".")).with_suffix(".py")
    found = []
    for path, source in product_sources().items():
        if device.setting in source.lower() and not any(
            map(path.is_relative_to, (own, *HOLD_NO_VM))
        ):
            lines = source.splitlines()
            found += [(path, lines[n - 1]) for n in questions(source, device.setting)]
    listing = (f"from {type(device).__module__} import", "OPTIONAL_DEVICES")
    assert [one for one in found if not (one[0] == REGISTRY and one[1].startswith(listing))] == []


@pytest.mark.parametrize("device", OPTIONAL_DEVICES, ids=lambda device: device.setting)
def test_a_device_is_chosen_once_since_its_state_is_created_with_the_vm(
    device: OptionalDevice,
) -> None:
    declared = SETTINGS[device.setting]
    assert (declared.type, declared.hardware, declared.setting.editable) == (bool, True, False)

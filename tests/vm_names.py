"""Lets a test name its VMs where it calls a node's features without the API, which take only ids."""

from __future__ import annotations

import inspect
from functools import cache, wraps
from importlib import import_module

from novacron.api.names import with_vm_id
from novacron.api.operations.operation import REQUEST_MODULES
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.host.vm_references import referenced_vm


def vm_named(inventory, name):
    return referenced_vm(inventory, name)


def id_of(parts, name):
    return vm_named(parts.inventory, name).id


def has_vm(parts, name) -> bool:
    return bool(parts.inventory.vms_named(name))


def accept_names(service, inventory) -> None:
    """Put the gate's last step in front of each method of *service* that takes a request about a VM."""
    for name in _methods_with_request(type(service)):
        setattr(service, name, _behind_gate(service, name, inventory))


def _behind_gate(service, name, inventory):
    def call(request, *more, **named):
        if request.vm not in inventory.vms:
            request = with_vm_id(inventory, request)
        # Looked up for each call, because a test may patch the class.
        return getattr(type(service), name)(service, request, *more, **named)

    async def call_async(request, *more, **named):
        return await call(request, *more, **named)

    method = getattr(service, name)
    return wraps(method)(call_async if inspect.iscoroutinefunction(method) else call)


@cache
def _methods_with_request(kind: type) -> list[str]:
    return [
        name
        for name, method in inspect.getmembers(kind, inspect.isfunction)
        if not name.startswith("_") and _first_annotation(method) in _requests_about_a_vm()
    ]


def _first_annotation(method) -> str:
    annotation = next(iter(method.__annotations__.values()), "")
    return getattr(annotation, "__name__", str(annotation)).rpartition(".")[2]


@cache
def _requests_about_a_vm() -> set[str]:
    return {
        name
        for module in REQUEST_MODULES
        for name, kind in vars(import_module(module)).items()
        if isinstance(kind, type) and issubclass(kind, OfVm)
    }

"""Lets a test name its VMs where it calls a node's features without the API."""


def vm_named(inventory, name):
    return inventory.find_vm(name)


def id_of(parts, name):
    return vm_named(parts.inventory, name).id


def has_vm(parts, name) -> bool:
    return bool(parts.inventory.vms_named(name))

"""The pool drivers. Each is imported when a pool first needs it."""

from functools import cache
from importlib import import_module

DRIVERS = {
    "directory": "novacron.vm.storage.directory.driver.DirectoryDriver",
    "lvm": "novacron.vm.storage.lvm.driver.LvmDriver",
    "rbd": "novacron.vm.storage.rbd.driver.RbdDriver",
}


@cache
def load_driver(name: str) -> type:
    module, _, attribute = DRIVERS[name].rpartition(".")
    driver: type = getattr(import_module(module), attribute)
    return driver

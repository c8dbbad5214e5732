"""The driver's wrapper must not swallow a step that keeps out a second writer."""

from novacron.vm.storage.lvm.writers import UnmappingWriters
from novacron.vm.storage.writers import Writers


def test_every_step_of_the_writers_is_passed_on():
    steps = {name for name in vars(Writers) if not name.startswith("_")}
    assert {
        name for name in steps if name in vars(UnmappingWriters)[name].__code__.co_names
    } == steps

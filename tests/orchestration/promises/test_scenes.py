"""A scene stays small, however many VMs a plan visits."""

import weakref
from types import SimpleNamespace

from novacron.orchestration.host.promises import Change
from novacron.orchestration.promises.scenes import MAX_PARSED_VMS, ChangedScene


class Parsed:
    pass


def test_a_scene_keeps_only_the_last_vms_that_it_has_parsed():
    scene = ChangedScene(SimpleNamespace(get=lambda id: Parsed()), None, Change(), {})
    alive = weakref.WeakSet(scene.vm(str(number)) for number in range(10 * MAX_PARSED_VMS))
    assert 0 < len(alive) <= MAX_PARSED_VMS
    assert scene.vm("web") is scene.present("web")

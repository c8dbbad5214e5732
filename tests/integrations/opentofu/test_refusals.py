"""Before it purges the trash or asks again, the provider reads some of the node's words."""

import re

from bench.harness import ROOT
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.networks.firewall import _other_project_error
from novacron.orchestration.nodes.missing import missing_from_timeout
from novacron.orchestration.projects.administration import _not_empty_error
from novacron.orchestration.storage.images.deletion import ONLY_TRASH
from novacron.orchestration.storage.images.local import ImageInUseError

SOURCES = ROOT / "integrations/opentofu/internal"


def words(name, file="infrastructure/trash.go"):
    [found] = re.findall(rf'{name} += "(.+)"', (SOURCES / file).read_text())
    return found


def test_the_refusal_of_an_image_tells_of_users_in_other_projects():
    own = ImageInUseError.from_users("shop_gold", ["shop_web"]).what
    shared = ImageInUseError.from_users("shop_gold", ["shop_web", "blog_web"]).what
    assert words("saysInUse") in own
    assert words("saysOtherProjects") in shared
    assert words("saysOtherProjects") not in own


def test_the_plan_of_an_images_deletion_tells_the_trash_from_other_users():
    assert words("saysOnlyTrash") == ONLY_TRASH


def test_the_refusal_of_a_project_keeps_its_kinds_apart():
    error = _not_empty_error("cannot", {"trash of": {"shop_a"}, "images": {"shop_b"}}, "")
    assert error.why == words("saysNotEmpty") + "trash of shop_a; images shop_b"


def test_a_slow_node_is_told_from_one_that_is_down():
    assert missing_from_timeout(Node("id", "node-b"), 1.0).why.startswith(words("saysSlow"))


def test_the_refusal_of_a_rule_names_its_peer():
    assert "web" + words("saysNoPeer", "vms/peers.go") in _other_project_error("web", "shop").what

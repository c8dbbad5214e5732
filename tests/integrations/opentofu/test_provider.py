"""The provider's settings and data sources, with real OpenTofu and a real node."""

import hashlib

import pytest

from tests.integrations.opentofu.cluster import PROJECT

pytestmark = pytest.mark.slow

SIZE = 1
NODES = """
data "novacron_nodes" "all" {}
output "names" { value = data.novacron_nodes.all.nodes[*].name }
"""
IMAGES = """
data "novacron_images" "all" {}
data "novacron_images" "named" { name = "Tools" }
data "novacron_images" "default" { project = "default" }
data "novacron_images" "isos" { kind = "iso" }
"""


def full_names(tofu):
    return {
        address.rpartition(".")[2]: [image["full_name"] for image in values["images"]]
        for address, values in tofu.state().items()
        if "images" in values
    }


def test_the_data_sources_list_what_each_token_may_see(cluster, tofu, member_tofu):
    file = cluster.import_image("base")
    cluster.import_image("tools", "--project", PROJECT)
    tofu.apply(NODES + IMAGES)
    assert full_names(tofu) == {
        "all": ["default_base", "shop_tools"],
        "named": ["shop_tools"],
        "default": ["default_base"],
        "isos": [],
    }
    state = tofu.state()
    [image] = state["data.novacron_images.default"]["images"]
    assert image["sha256"] == hashlib.sha256(file.read_bytes()).hexdigest()
    nodes = state["data.novacron_nodes.all"]["nodes"]
    assert [node["id"] for node in nodes] == [node.id for node in cluster.nodes]

    member_tofu.apply(NODES + IMAGES)
    assert member_tofu.output("names") == [cluster.first.name]
    assert full_names(member_tofu)["all"] == ["shop_tools"]


def test_a_refused_token_and_an_untrusted_node_are_explained(new_workspace):
    tofu = new_workspace("ncs_wrong", TF_LOG_PROVIDER="trace")
    said = tofu.fails(NODES, "plan")
    assert "Cannot list the nodes" in said
    assert "code api.unauthenticated" in said
    assert "ncs_wrong" not in said
    del tofu.variables["NOVACRON_CA_FILE"]
    assert "What to do: set ca_file or ca_certificate" in tofu.fails(command="plan")


def test_settings_may_be_unknown_until_the_apply(cluster, new_workspace):
    tofu = new_workspace("ncs_wrong")
    provider = f"""
        resource "terraform_data" "token" {{ input = "{cluster.admin_token}" }}
        provider "novacron" {{
          token          = terraform_data.token.output
          ca_certificate = file("{tofu.variables.pop("NOVACRON_CA_FILE")}")
        }}
    """
    assert "configuration is not known yet" in tofu.fails(provider + NODES, "plan")
    waiting = NODES.replace("{}", "{ depends_on = [terraform_data.token] }")
    assert tofu.plan(provider + waiting) == {"terraform_data.token": "create"}
    tofu.apply()
    assert tofu.output("names") == [cluster.first.name]

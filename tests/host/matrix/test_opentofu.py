"""OpenTofu manages three installed hosts from another machine, over TLS, while one of them is lost."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import httpx
import pytest

from bench.lab.netns import Namespace
from tests.host import manual
from tests.host.hosts import DATA, DEADLINE_SECONDS, Host, Site, wait_for
from tests.host.witnessed import Witnessed
from tests.integrations.opentofu.workspace import Workspace
from tests.model.cluster.witness import build_image

pytestmark = pytest.mark.timeout(3600)

CONFIGURATION = """
resource "novacron_image" "witness" {
  name        = "witness"
  file        = "witness.raw"
  kind        = "disk"
  pool        = "team"
  purge_trash = true
}

resource "novacron_network" "back" {
  name    = "back"
  subnets = ["10.20.0.0/24"]
}

resource "novacron_vm" "db" {
  name         = "db"
  image        = novacron_image.witness.name
  memory       = "64M"
  pool         = "team"
  initial_node = "node-b"
  on_node_loss = "restart"
  disk {
    name = "data"
    size = "%s"
  }
  nic { network = novacron_network.back.name }
  firewall { rules = ["allow tcp:5432 from network:back"] }
}
"""


@pytest.fixture(scope="module")
def hosts(site: Site) -> list[Host]:
    def install(host: Host) -> None:
        host.show_boot_id_to_node()
        host.install()

    with ThreadPoolExecutor() as pool:
        list(pool.map(install, [site.add_host() for _ in range(3)]))
    site.form_cluster()
    return list(site.hosts)


@pytest.fixture(scope="module")
def client(site: Site) -> Namespace:
    return site.add_client()


@pytest.fixture(scope="module")
def token(hosts: list[Host]) -> str:
    hosts[0].run(manual.command_in("opentofu.md", "novacron token create tofu --cluster"))
    return (hosts[0].home / "tofu.token").read_text().strip()


@pytest.fixture(scope="module")
def tofu(site: Site, hosts: list[Host], token: str) -> Workspace:
    variables = {
        # The first one is the host that will be lost.
        "NOVACRON_ENDPOINTS": ",".join(f"{host.address}:7400" for host in reversed(hosts)),
        "NOVACRON_CA_FILE": str(hosts[0].path(f"{DATA}/pki/ca.pem")),
        "NOVACRON_TOKEN": token,
    }
    workspace = Workspace(site.directory / "tofu", variables, DEADLINE_SECONDS)
    build_image(site.directory).rename(workspace.folder / "witness.raw")
    return workspace


@pytest.fixture(scope="module")
def witnessed(
    site: Site, hosts: list[Host], client: Namespace, tofu: Workspace
) -> Iterator[Witnessed]:
    with client.entered():
        assert "3 added" in tofu.apply(CONFIGURATION % "1T")
    with closing(Witnessed(site, hosts, "db")) as found:
        found.wait_until_protected()
        yield found


def test_a_disk_grows_in_place_after_a_migration(
    hosts: list[Host], client: Namespace, tofu: Workspace, witnessed: Witnessed
) -> None:
    hosts[0].novacron("vm migrate db --to node-c")
    with client.entered():
        tofu.assert_empty_plan(CONFIGURATION % "1024G")
        assert "0 added, 1 changed, 0 destroyed" in tofu.apply(CONFIGURATION % "2T")
    sizes = {disk["name"]: disk["size_bytes"] for disk in hosts[0].json("vm show db")["disks"]}
    assert sizes["data"] == 2 * 2**40
    witnessed.wait_until_protected()
    assert (witnessed.starts(), witnessed.places()) == ({"db": ["node-b"]}, {"db": "node-c"})


def test_a_key_and_the_empty_plan_outlast_the_loss_of_a_host(
    hosts: list[Host], client: Namespace, token: str, tofu: Workspace, witnessed: Witnessed
) -> None:
    first, _, third = hosts

    def create_project(host: Host) -> httpx.Response:
        with client.entered():
            return httpx.post(
                f"https://{host.address}:7400/api/v1/projects",
                json={"name": "shop"},
                headers={"Authorization": f"Bearer {token}", "Idempotency-Key": "first"},
                verify=ssl.create_default_context(cafile=tofu.variables["NOVACRON_CA_FILE"]),
                timeout=DEADLINE_SECONDS,
                trust_env=False,
            )

    created = create_project(third).raise_for_status()
    third.cut_power()
    wait_for(lambda: len(witnessed.starts()["db"]) == 2, "the fail-over")
    wait_for(lambda: first.state("db") == "running", "db to be shown as running")
    repeated = create_project(hosts[1])
    assert (repeated.json(), repeated.headers["Idempotent-Replayed"]) == (created.json(), "true")
    with client.entered():
        tofu.assert_empty_plan()
    third.boot()
    witnessed.wait_until_protected()


def test_a_destroy_leaves_nothing(hosts: list[Host], client: Namespace, tofu: Workspace) -> None:
    with client.entered():
        assert "3 destroyed" in tofu.destroy()
    assert [host.qemu_pids() for host in hosts] == [set()] * 3
    assert hosts[0].json("image list")["images"] == []

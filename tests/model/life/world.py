"""Three paired sites, each with two pools, two projects, shared images, a network and a target."""

from __future__ import annotations

import http.client
import json
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import combinations
from pathlib import Path
from typing import Any

from bench.lab.netns import Lab, run
from tests.model.life.model import (
    BACKEND,
    HOSTS,
    IMAGES,
    OWN,
    POOLS,
    PROJECTS,
    SHARED,
    SHARES,
    TAG,
    TARGET,
    USER,
)
from tests.model.mounts import mount_tmpfs
from tests.model.nodes import ApiError, Node, wait_for
from tests.model.sites.world import SiteHost
from tests.model.vault import Vault
from tests.trials.site import NAMES, Site, boot
from tests.vm.backups.repositories import PASSWORD, quick_repository
from tests.waiting import DEADLINE

ADMIN = ""
"""As a caller. A member goes by the name of the project."""
GRANTS = {
    "storage_bytes": 2**36,
    "pools": POOLS,
    "networks": [USER, BACKEND],
    "projects": ["default", *PROJECTS],
    "may_start": True,
}
_SETTINGS = {
    "api.rate_limit": "1000000",
    "orchestration.keep_tasks": "50",
    "vm.accelerator": "tcg",
    "vm.cpu_overcommit": "100",
}
_CUT = """add table ip cut
add chain ip cut links { type filter hook forward priority 0; }
add rule ip cut links ip saddr { OWN } ip daddr { OWN } accept
add rule ip cut links meta l4proto tcp reject with tcp reset
add rule ip cut links drop"""


class LifeHost(SiteHost):
    fault = ""
    """The names of the plants that its node has, separated by spaces."""
    tokens: dict[str, Any]
    records, check_log = Node.records, Node.check_log
    _connection: http.client.HTTPSConnection | None = None

    def _module(self, name: str) -> tuple[str, ...]:
        return "tests.model.life.node", self.fault, *super()._module(name)[1:]

    def boot(self) -> None:
        self._checked_lines, self._used_at = 0, 0.0
        super().boot()

    def kill(self) -> None:
        self._disconnect()
        super().kill()

    def pool(self, name: str) -> Path:
        return self.data / "vm" / "pool" if name == OWN else super().pool(name)

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()

    def call(self, route: str, body: Any = None, caller: str = ADMIN, node: str = "") -> Any:
        """Raises ApiError. *node* is the one that the call is forwarded to."""
        # The node closes connections that are idle for long.
        if time.monotonic() - self._used_at > 2:
            self._disconnect()
            tls = ssl.create_default_context(cafile=self.data / "pki" / "ca.pem")
            self._connection = http.client.HTTPSConnection(self.rest, timeout=DEADLINE, context=tls)
        headers = {"Authorization": f"Bearer {self.tokens[caller]['secret']}"}
        headers |= {"Novacron-Node": node} if node else {}
        if body is not None:
            body, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
        (method, path), self._used_at = route.split(), 0.0
        with self.namespace.entered():
            self._connection.request(method, f"/api/v1/{path}", body, headers)
        response = self._connection.getresponse()
        content = json.loads(response.read())
        if response.status >= 400:
            raise ApiError(content)
        self._used_at = time.monotonic()
        return content

    def get(self, path: str, caller: str = ADMIN) -> Any:
        return self.call(f"GET {path}", caller=caller)

    ended = Node.ended

    def log_in(self) -> None:
        secret = (self.data / "secrets" / "admin.token").read_text().strip()
        self.tokens = {ADMIN: {"secret": secret}}
        self.tokens[ADMIN] = self.call("POST tokens", {"name": "model", "role": "admin"})

    def add_member(self, project: str) -> None:
        wait_for(lambda: project in {row["name"] for row in self.get("projects")["projects"]})
        request = {"name": project, "role": "operator", "resources": [f"project:{project}"]}
        self.tokens[project] = self.call("POST tokens", request)


class Cluster(Site):
    host_type = LifeHost
    hosts: list[LifeHost]

    def __init__(self, stack: ExitStack, lab: Lab, name: str) -> None:
        first = NAMES.index(HOSTS[name][0])
        super().__init__(stack, len(HOSTS[name]), lab, first, **_SETTINGS)
        self.name, self.router, self.first = name, self.router, self.hosts[0]

    def _prepare_guests(self, stack: ExitStack, root: Path) -> None:
        self.root = root
        for directory in (self._pool, root / "target"):
            mount_tmpfs(directory)
            stack.callback(run, ["umount", "--lazy", str(directory)])
        self.vault = Vault(quick_repository(root / "target" / TARGET))
        self.set_night(0)

    def set_night(self, at: float) -> None:
        """Set when the backup schedules were last due."""
        (self.root / "night.new").write_text(str(at))
        (self.root / "night.new").replace(self.root / "night")

    def is_whole(self) -> bool:
        def sees_all(host: LifeHost) -> bool:
            nodes = [row["status"] for row in host.get("cluster/nodes")["nodes"]]
            voters = [(row["role"], row["state"]) for row in host.get("cluster")["voters"]]
            return nodes == ["up"] * count and voters == [("voter", "serves")] * count

        count = len(self.hosts)
        return count == 1 or all(map(sees_all, self.hosts))

    def furnish(self) -> None:
        wait_for(self.is_whole)
        self.import_image("base")
        network = {"name": BACKEND, "subnets": ["10.20.0.0/16"], "encryption": "off", "nat": False}
        self.first.call("POST networks", network)
        for project in PROJECTS:
            self.create_project(project)
        self.add_target()
        for covers in ({"name": "tagged", "tags": [TAG]}, {"name": "shop_all", "all": True}):
            self.first.call("POST backup-schedules", {"target": TARGET, "at": "02:00", **covers})

    def add_target(self) -> None:
        target = {"name": TARGET, "location": str(self.vault.repository), "password": PASSWORD}
        self.first.call("POST backup-targets", target)

    def create_project(self, name: str) -> None:
        settings = {"name": name, "images": SHARES[name], "networks": [BACKEND]}
        settings["allows"] = ["user-network", "ports", "delete-backups"]
        self.first.call("POST projects", settings)
        for host in self.hosts:
            host.add_member(name)
        for image in IMAGES:
            if image.startswith(f"{name}_"):
                self.import_image(image)

    def import_image(self, name: str) -> None:
        file = self.root / "image.raw"
        file.write_bytes(IMAGES[name])
        self.first.run(
            "image", "import", str(file), "--kind=disk", "--pool", SHARED, "--name", name
        )

    def wait_without(self, other: str) -> None:
        def reaches(host: LifeHost) -> bool:
            return host.get(f"site-status?site={other}")["sites"][0]["reachable"]

        wait_for(lambda: not any(map(reaches, self.hosts)))

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        """From the other sites. Connections are reset, so that nobody waits for a timeout."""
        own = ", ".join(host.address for host in self.hosts)
        self.router.run(["nft", _CUT.replace("OWN", own)])
        try:
            yield
        finally:
            self.router.run(["nft", "delete table ip cut"])


class World:
    def __init__(self, stack: ExitStack, logs: Path, plant: str) -> None:
        lab = stack.enter_context(Lab())
        self.sites: dict[str, Cluster] = {}
        self.hosts: dict[str, LifeHost] = {}
        for name in HOSTS:
            self.sites[name] = Cluster(stack, lab, name)
            self.hosts |= {host.name: host for host in self.sites[name].hosts}
        for host in self.hosts.values():
            host.log, host.fault = logs / f"{host.name}.log", plant
        for a, b in combinations(self.sites.values(), 2):
            cable = lab.veth(a.router, b.router)
            for site, other, via in ((a, b, cable.address_b), (b, a, cable.address_a)):
                site.router.configure(*(f"route add {h.address} via {via}" for h in other.hosts))

    def set_up(self) -> None:
        main, *others = self.sites.values()
        main.form()
        boot([site.first for site in others])
        for host in self.hosts.values():
            host.log_in()
        for site in (*others, main):
            site.furnish()
        for a, b in combinations(self.sites.values(), 2):
            token = b.first.call("POST sites", {"name": a.name, **GRANTS})["token"]
            a.first.call("POST site-joins", {"name": b.name, "token": token, **GRANTS})
        self.wait_connected()

    def wait_connected(self) -> None:
        def reaches_all(host: LifeHost) -> bool:
            return [row["reachable"] for row in host.get("site-status")["sites"]] == [True, True]

        wait_for(lambda: all(map(reaches_all, self.hosts.values())))

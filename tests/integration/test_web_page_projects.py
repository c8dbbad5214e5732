"""Projects and people on the web page, in Chromium, behind nginx."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from bench.browser import Browser
from guest.build import build
from novacron.data_directory import DataDirectory
from tests.api.logins.people import totp
from tests.identity_provider import identity_provider
from tests.integration import member_visit
from tests.integration.test_web_page import MARKUP, done, look, open_browser, submit, visit
from tests.integration.two_nodes import LocalNode, local_nodes, sparse_image
from tests.nginx import SETTINGS, nginx
from tests.vm.launching import nothing_left
from tests.waiting import DEADLINE

PASSWORD = " spaces count here "
RELOAD_ACCESS = "import('./web/parts/projects.js').then((one) => one.reloadAccess()), true"
"""What the page does every 30 seconds."""
WATCH_REFUSALS = """{
    const real = fetch;
    window.refused = [];
    fetch = async (url, more) => {
        const response = await real(url, more);
        if (response.status >= 400 && response.status < 500) refused.push(`${response.status} ${url}`);
        return response;
    };
}"""


@dataclass(frozen=True)
class Site:
    node: LocalNode
    url: str
    browser: Browser

    @property
    def token(self) -> str:
        return (self.node.data / "secrets/admin.token").read_text().strip()

    def post(self, path: str, **body: object) -> Any:
        url = f"http://127.0.0.1:{self.node.ports['api']}/api/v1{path}"
        bearer = {"authorization": f"Bearer {self.token}"}
        sent = httpx.post(url, json=body, headers=bearer, trust_env=False, timeout=DEADLINE)
        assert sent.is_success, sent.text
        return sent.json()


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """The project blog has a VM, and default has the image ``base``. An administrator is logged in."""
    with (
        local_nodes(tmp_path, "one") as [node],
        nothing_left(DataDirectory(node.data)),
        nginx(tmp_path / "nginx", f"127.0.0.1:{node.ports['api']}") as proxy,
        identity_provider(tmp_path / "provider", [f"{proxy.url}/"]) as provider,
        open_browser(tmp_path / "browser") as browser,
    ):
        node.settings |= SETTINGS | {"system.name": "node-a", "api.rate_limit": "10000"}
        (pool := tmp_path / "fast").mkdir()
        node.settings["vm.pools"] = json.dumps({"fast": str(pool)})
        node.start()
        site = Site(node, f"{proxy.url}/", browser)
        member_visit.register_person(provider)
        site.post("/projects", name="blog")
        base = sparse_image(tmp_path / "base.img", 1 << 20, (4096, 4096))
        node.run("image", "import", str(base), "--kind", "disk")
        node.run("vm", "create", "blog_web", "--disk", "1M", "--memory", "64M", "--no-start")
        browser.send_command("Security.setIgnoreCertificateErrors", ignore=True)
        browser.send_command("Page.addScriptToEvaluateOnNewDocument", source=WATCH_REFUSALS)
        browser.log_in(site.url, site.token)
        site.post("/provider", **provider.request(), label=member_visit.PROVIDER_LABEL)
        yield site
        node.kill()


def choose_project(browser: Browser, name: str) -> None:
    browser.wait(f"""{{
        const selector = document.querySelector('nav .project select');
        [...selector].find((one) => one.text === {name!r}).selected = true;
        selector.dispatchEvent(new Event('change'))
    }}""")


def controls(browser: Browser, selector: str) -> set[str]:
    """The first lines of the elements that the user can see."""
    found = f"[...document.querySelectorAll({selector!r})].filter((one) => one.offsetParent)"
    return set(browser.evaluate(f"{found}.map((one) => one.innerText.split('\\n')[0])"))


def confirm(browser: Browser, verb: str, fields: dict[str, Any] | None = None) -> None:
    submit(browser, verb, fields)
    browser.wait("!document.querySelector('dialog')")


@pytest.mark.slow
def test_an_administrator_sets_up_a_project_and_its_member_works_in_it(
    site: Site, tmp_path: Path
) -> None:
    manage_projects_and_quotas(site)
    share_a_list_of_one_project(site)
    create_a_vm_by_its_full_name(site, tmp_path)
    manage_users_grants_groups_and_logins(site)
    work_as_member(site, tmp_path)
    change_the_roles_of_the_member(site)


def manage_projects_and_quotas(site: Site) -> None:
    node, browser = site.node, site.browser
    visit(browser, "Projects")
    browser.click("Create project")
    submit(browser, "Create", {"Name": "Shop", "Description": MARKUP, "VMs": "few"})
    browser.wait_for_text("VMs: enter a whole number", "dialog [role=alert]")
    look(browser, "dialog-create-project")
    limits = {"VMs": "1", "vCPUs": "0", "Memory": "1,5 g", "Disk": "None"}
    confirm(browser, "Create", {**limits, "Shared images": "base", "PCI": True})
    browser.wait_for_text("vCPUs 0 of 0 allowed Memory 0 B of 1.5 GiB allowed Disk 0 B No limit")
    browser.wait_for_text(MARKUP)
    assert node.ask("projects/shop")["allows"] == ["pci"]

    browser.click("Edit")
    confirm(browser, "Save", {"vCPUs": "", "PCI": False, "Most CPU shares": "400"})
    shop = node.ask("projects/shop")
    assert shop["max_cpu_shares"] == 400
    assert shop["quota"] == {"vms": 1, "cpus": None, "memory_bytes": 3 << 29, "disk_bytes": None}
    assert (shop["allows"], shop["images"], shop["description"]) == ([], ["base"], MARKUP)
    browser.click("Map group")
    confirm(browser, "Map", {"Group": member_visit.GROUP, "Role": "operator"})
    browser.wait_for_text(f"{member_visit.GROUP} operator Unmap", "main")
    look(browser, "project")

    node.run("project", "edit", "blog", "--memory", "32M")
    node.run("project", "create", "lab")
    visit(browser, "Projects")
    browser.wait_for_text("64 MiB of 32 MiB allowed exceeded", "tbody")
    look(browser, "projects")
    browser.click("lab")
    browser.click("Delete")
    confirm(browser, "Delete")
    browser.wait_for_text("Projects", "h1")
    assert [one["name"] for one in node.ask("projects")["projects"]] == ["blog", "default", "shop"]

    visit(browser, "VMs")
    browser.wait_for_text("blog_web stopped", "tbody")
    choose_project(browser, "shop")
    browser.wait_for_text("No VMs yet", "main")
    browser.click("Create VM")
    browser.wait_for_text("In project shop.", "dialog[open]")
    # The form must not be sent from a view that ignores the project.
    browser.evaluate("location.hash = '/overview'")
    browser.wait("!document.querySelector('dialog')")
    browser.click("node-a")
    browser.wait_for_text("Capacity")
    browser.evaluate("location.hash = '/machines/blog_web'")
    browser.wait("/^web\\s/.test(document.querySelector('h1').innerText)")
    assert browser.evaluate("document.querySelector('nav .project select').value") == "blog"


def share_a_list_of_one_project(site: Site) -> None:
    browser = site.browser
    shows = "[location.hash, document.querySelector('nav .project select').value].join(' ')"
    visit(browser, "VMs")
    browser.wait(f"{shows} === '#/machines?project=blog blog'")
    choose_project(browser, "shop")
    browser.wait_for_text("No VMs yet", "main")
    assert browser.evaluate(shows) == "#/machines?project=shop shop"
    browser.evaluate("history.back()")
    browser.wait_for_text("web stopped", "tbody")
    assert browser.evaluate(shows) == "#/machines?project=blog blog"

    choose_project(browser, "All projects")
    browser.wait(f"{shows} === '#/machines?project=* '")
    browser.evaluate("history.back()")
    browser.wait(f"{shows} === '#/machines?project=blog blog'")
    browser.evaluate("history.forward()")
    browser.wait(f"{shows} === '#/machines?project=* '")
    browser.open("about:blank")
    browser.open(f"{site.url}#/machines?project=shop")
    browser.wait_for_text("No VMs yet", "main")
    assert browser.evaluate(shows) == "#/machines?project=shop shop"

    browser.evaluate("location.hash = '/machines?project=lab'")
    browser.wait_for_text("Project lab does not exist, or you have no role in it.", "#notices")
    assert browser.evaluate(shows) == "#/machines?project=shop shop"
    browser.evaluate("document.querySelector('#notices').replaceChildren()")
    site.node.run("project", "create", "lab")
    browser.evaluate("location.hash = '/machines?project=lab'")
    browser.wait(f"{shows} === '#/machines?project=lab lab'")
    choose_project(browser, "shop")
    site.node.run("project", "delete", "lab")


def create_a_vm_by_its_full_name(site: Site, tmp_path: Path) -> None:
    """It gets the selected image, although its project has one of the same name.

    The networks and the pool that are offered are those of its project.
    """
    node, browser = site.node, site.browser
    node.run("project", "create", "depot", "--images", "base")
    node.run("image", "import", str(tmp_path / "base.img"), "--name=depot_base", "--kind=disk")
    node.run("project", "edit", "depot", "--pools", "fast")
    choose_project(browser, "All projects")
    visit(browser, "VMs")
    browser.wait_for_text("blog_web stopped", "tbody")
    # Real networks would need a node in a namespace of its own.
    networks = [
        {"name": name, "kind": "private", "subnets": ["10.30.0.0/24"], "default": False}
        for name in ("office", "blog_back")
    ]
    browser.evaluate(f"""{{
        const real = fetch, listing = {json.dumps(json.dumps({"networks": networks}))};
        fetch = async (url, more) => url.endsWith('/networks') ? (fetch = real, new Response(listing)) : real(url, more);
    }}""")
    browser.click("Create VM")
    choices = "[...document.querySelector('dialog [name=network]')].map((one) => one.value)"
    assert browser.wait(choices) == ["user", "office"]
    browser.fill("Name", "Blog_db")
    assert browser.evaluate(choices) == ["blog_back"]
    fields = {"Name": "depot_web", "Image": "base", "Memory": "64M", "Start after": False}
    submit(browser, "Create", fields)
    done(browser, "Create VM")
    vm = node.ask("vms/depot_web")
    assert (vm["image"], vm["nics"], vm["disks"][0]["pool"]) == ("base", [], "fast")


def manage_users_grants_groups_and_logins(site: Site) -> None:
    node, browser = site.node, site.browser
    visit(browser, "Users")
    browser.click("Add user")
    submit(browser, "Add", {"Name": "Bob", "Password": PASSWORD, "Repeat": PASSWORD.strip()})
    browser.wait_for_text("Repeat it: the two passwords differ", "dialog [role=alert]")
    look(browser, "dialog-add-user")
    submit(browser, "Add", {"Repeat": PASSWORD, "Temporary": False, "Second factor": "A new key"})
    secrets = browser.wait("document.querySelector('dialog[open] [name=secret]').value")
    [seed] = re.findall(r"^Key: (\w+)$", secrets, re.MULTILINE)
    browser.click("Close")
    browser.wait_for_text("bob enabled None: cannot log in Password and code", "tbody")

    browser.click("Grants")
    browser.click("Grant role")
    confirm(browser, "Grant", {"Project": "blog", "Role": "operator"})
    browser.wait_for_text("bob blog operator", "tbody")
    for code in totp(seed), secrets.split()[-1]:
        site.post("/login/password", user="bob", password=PASSWORD, code=code)
    browser.click("Logins")
    browser.wait_for_text("program 127.0.0.1", "tbody")
    browser.click("Revoke")
    confirm(browser, "Revoke")
    assert len(node.ask("logins")["logins"]) == 1
    browser.click("Grants")
    browser.wait_for_text("Grants", "h1")
    browser.click("Revoke")
    confirm(browser, "Revoke")
    assert node.ask("users/bob")["grants"] == []

    browser.click("Groups")
    browser.click("Map group")
    confirm(browser, "Map", {"Group": MARKUP, "Role": "admin"})
    browser.wait_for_text(f"{MARKUP} The whole cluster admin", "tbody tr")
    browser.click("Unmap")
    confirm(browser, "Unmap")
    assert [one["name"] for one in node.ask("groups")["groups"]] == [member_visit.GROUP]

    visit(browser, "Users")
    browser.click("Reset")
    confirm(browser, "Reset", {"Second factor": "None"})
    browser.click("Edit")
    confirm(browser, "Save", {"Role": "viewer", "Disabled": True})
    browser.wait_for_text("bob disabled viewer Password ", "tbody")
    assert not node.ask("users/bob")["has_totp"]
    look(browser, "users")
    browser.click("Remove")
    confirm(browser, "Remove")
    browser.wait_for_text("No users yet")

    visit(browser, "Tokens")
    browser.click("Create token")
    submit(browser, "Create", {"Name": "deploy", "Project": "shop"})
    browser.click("Close")
    browser.wait_for_text("viewer project:shop", "tbody")


def work_as_member(site: Site, tmp_path: Path) -> None:
    node, browser = site.node, site.browser
    for file, name in zip(build(print), ("kernel", "initrd"), strict=True):
        node.run("image", "import", str(file), "--name", f"shop_{name}", "--kind", "boot")
    browser.click("Log out")
    browser.click("Use a token")
    member_visit.log_in_create_vm_and_use_console(browser, site.url, node="node-a")
    assert node.ask("vms/shop_web")["state"] == "running"

    browser.click("Edit")
    browser.wait_for_text("Edit web", "dialog[open]")
    assert "Published ports" not in controls(browser, "dialog label")
    confirm(browser, "Save", {"Description": MARKUP})
    # Nor does a VM with fail-over make the page ask for anything that a member is denied.
    failing_over = node.ask("vms/shop_web") | {"on_node_loss": "restart", "description": "mocked"}
    for tab in "Snapshots", "Backups", "Disks", "Network":
        browser.click(tab, ".tabs")
        browser.wait_for_text(tab, ".tabs [aria-current]")
    browser.evaluate(f"""{{
        const real = fetch, vm = {json.dumps(json.dumps(failing_over))};
        fetch = async (url, more) => url.endsWith({failing_over["id"]!r}) ? new Response(vm) : real(url, more);
    }}""")
    browser.click("Summary")
    browser.wait_for_text("Description mocked")

    sections = controls(browser, "#navigation [role=group] a")
    assert sections == {
        *("Overview", "VMs", "Images", "Networks", "Pools", "Backups", "Tasks", "Events", "Alerts"),
        "Trash",
        "Tokens",
    }
    offered = set()
    for section in sorted(sections - {"Overview"}):
        visit(browser, section)
        browser.wait_for_text(section, ".view h1")
        assert "blog" not in browser.text(), section
        offered |= controls(browser, "main button.changes")
    assert offered == {"Create VM", "Import VM", "Stop", "Upload image", "Delete"}
    browser.evaluate("location.hash = '/quorum'")
    browser.wait_for_text("requires a role in the whole cluster")

    # The shared image stays reachable beside an own one of the same name.
    visit(browser, "Images")
    browser.wait_for_text("base Shared by project default", "tbody")
    browser.click("Upload image")
    own = sparse_image(tmp_path / "base.img", 2 << 20, (4096, 4096))
    submit(browser, "Upload", {"File": own, "Kind": "Disk"})
    done(browser, "Upload image")
    assert node.ask("images/shop_base")["project"] == "shop"
    browser.click("Overview", "nav")
    browser.wait_for_text("VMs 1 of 1 allowed", ".tiles")
    look(browser, "member-overview")
    assert browser.evaluate("refused") == []

    browser.click("Create VM")
    browser.click("More options")
    labels = controls(browser, "dialog label")
    assert "Kernel" in labels
    assert not {"Bridge", "PCI devices", "Published ports", "Network"} & labels
    second = {"Name": "db", "Image": "base (shared)", "Memory": "64M", "Start after": False}
    submit(browser, "Create", second)
    browser.wait_for_text("would exceed its quota of 1 VM: 1 in use", "dialog [role=alert]")
    node.run("project", "edit", "shop", "--vms", "2")
    submit(browser, "Create")
    done(browser, "Create VM")
    assert node.ask("vms/shop_db")["image"] == "base"


def change_the_roles_of_the_member(site: Site) -> None:
    node, browser = site.node, site.browser
    node.run("project", "grant", "blog", member_visit.NAME, "--role", "viewer")
    browser.wait(RELOAD_ACCESS)
    choose_project(browser, "blog")
    browser.wait_for_text("VMs in project blog", "h1")
    browser.wait_for_text("web stopped", "tbody")
    assert not controls(browser, "main .changes")
    choose_project(browser, "shop")
    browser.wait_for_text("VMs in project shop", "h1")
    assert "Create VM" in controls(browser, "main .changes")

    # With a role in the cluster the page starts afresh. That role alone counts outside the project.
    node.run("user", "edit", member_visit.NAME, "--role", "viewer")
    browser.wait(RELOAD_ACCESS)
    browser.click("Quorum", "nav")
    browser.wait_for_text("Quorum", "h1")
    assert browser.evaluate("document.body.dataset.role") == "viewer"
    visit(browser, "VMs")
    browser.wait_for_text("VMs in project shop", "h1")
    assert "Create VM" in controls(browser, "main .changes")
    assert not node.ask("audit?search=forbidden")["records"]

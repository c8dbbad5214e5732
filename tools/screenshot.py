"""Redraws the picture of the web page: ``python -m tools.screenshot``.

It runs a cluster of three nodes with guests for seven minutes, until the graphs have a shape.
"""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from bench.browser import launch_chromium
from bench.processes import free_port
from guest.build import APPEND, build
from guest.isolation import isolate_network
from guest.node import Node, kill_processes

PICTURE = Path(__file__).parents[1] / "docs/guide/web-page.png"
VMS = {
    "node-a": {"web-1": "512M", "db": "1G"},
    "node-b": {"web-2": "512M", "mail": "768M"},
    "node-c": {"build": "1G"},
}
SAMPLING_SECONDS = 390


@contextlib.contextmanager
def cluster(folder: Path) -> Iterator[dict[str, Node]]:
    """Run three voters with the guests of :data:`VMS`, cut off from this host's network."""
    kernel, initrd = build(print)
    isolate_network()
    nodes: dict[str, Node] = {}
    seeds: list[str] = []
    try:
        # Only the node that the others join needs TLS, which the browser would not trust.
        for name in reversed(VMS):
            (folder / name).mkdir()
            node = Node(
                folder / name,
                system__name=name,
                api__tls="off" if nodes else "on",
                network__listen_address="127.0.0.1",
                network__port=(port := str(free_port())),
                network__seeds=f"[{', '.join(seeds)}]",
                dwcp__ass__port=str(free_port()),
            )
            if first := next(iter(nodes.values()), None):
                token = first.command("token", "create", "--role", "node").strip()
                node.command("join", first.page.split("/")[2], "--token", token)
            nodes[name] = node
            seeds.append(f'"127.0.0.1:{port}"')
            node.start()
        boot = ("--kernel", str(kernel), "--initrd", str(initrd), "--append", APPEND, "--disk=1G")
        for name, vms in VMS.items():
            for vm, memory in vms.items():
                nodes[name].command("vm", "create", vm, *boot, "--memory", memory, "--node", name)
        yield nodes
    finally:
        for node in nodes.values():
            if node.process is not None and node.process.poll() is None:
                node.stop()
        kill_processes(folder)


def draw(node: Node, folder: Path) -> None:
    token = (node.data / "secrets" / "admin.token").read_text().strip()
    with launch_chromium(folder / "browser") as browser:
        browser.resize(1360, 800)
        browser.send_command("Emulation.setScrollbarsHidden", hidden=True)
        browser.log_in(node.page, token)
        browser.wait_for_text("3 of 3 nodes")
        graphs_end = browser.wait(
            "document.querySelector('.card:has(figure)').getBoundingClientRect().bottom"
        )
        browser.resize(1360, round(graphs_end) + 15)
        PICTURE.write_bytes(browser.screenshot())


def main() -> None:
    with tempfile.TemporaryDirectory() as name, cluster(Path(name)) as nodes:
        time.sleep(SAMPLING_SECONDS)
        draw(nodes["node-a"], Path(name))


if __name__ == "__main__":
    main()

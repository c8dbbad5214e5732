"""Redraws the README's picture of the web page: ``python -m docs.screenshot``."""

from __future__ import annotations

import base64
import tempfile
from pathlib import Path

from bench.browser import launch_chromium
from guest.build import build
from guest.isolation import isolate_network
from guest.node import running

PICTURE = Path(__file__).parent / "guide" / "web-page.png"
VMS = {"web-1": "256M", "web-2": "256M", "db": "512M", "build": "384M"}


def main() -> None:
    kernel, initrd = build(print)
    isolate_network()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with running(folder, system__name="node-a") as node:
            boot = ("--kernel", str(kernel), "--initrd", str(initrd), "--append", "console=ttyS0")
            for vm, memory in VMS.items():
                node.command("vm", "create", vm, *boot, "--memory", memory)
            node.command("vm", "stop", "build", "--force")
            token = (node.data / "secrets" / "admin.token").read_text().strip()
            with launch_chromium(folder / "browser") as browser:
                browser.resize(1280, 780)
                browser.log_in(node.page, token)
                browser.click("VMs")
                browser.wait_for_text("web-2")
                top = {"x": 0, "y": 0, "width": 1280, "height": 388, "scale": 1}
                picture = browser.send_command("Page.captureScreenshot", clip=top)
                PICTURE.write_bytes(base64.b64decode(picture["data"]))


if __name__ == "__main__":
    main()

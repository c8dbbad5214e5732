"""Follows the guides to OpenTofu on a host that has no way to the internet."""

from __future__ import annotations

import hashlib
import json
import re
import shutil

from bench import programs
from tests.guides.comparison import align
from tests.host import builds, manual
from tests.host.hosts import HOME, Host, wait_for
from tests.integrations.opentofu.lan import disk

_PAGES = ("docs/guide/opentofu.md", "docs/guide/opentofu-projects.md")
_PORT = 8099


def prepare(host: Host) -> None:
    """Give the host what the guide takes for granted, and a mirror of the catalog's Debian."""
    shutil.copy(programs.tofu(), host.path("/usr/local/bin/tofu"))
    host.put_package(builds.provider_package())
    (mirror := host.path("/srv/mirror")).mkdir()
    (mirror / "debian.raw").write_bytes(image := disk("debian"))
    url, checksum = f"http://{host.address}:{_PORT}/debian.raw", hashlib.sha256(image).hexdigest()
    catalog = {"debian/13": {"url": url, "checksum": checksum}}
    (mirror / "catalog.yaml").write_text(json.dumps(catalog))
    host.run(f"sudo systemd-run python3 -m http.server --directory /srv/mirror {_PORT}")
    host.run("ip link show br0 || sudo ip link add br0 up type bridge")
    # The guide's VM has 4 GiB, of which this guest touches none.
    host.configure(vm={"image_catalog": "/srv/mirror/catalog.yaml", "memory_overcommit": 10})
    host.run("sudo systemctl restart novacron")
    wait_for(lambda: host.run(f"ss -Hltn sport = {_PORT}"), "the mirror")
    host.run("echo correct horse battery | sudo novacron user add ada --no-totp")
    host.novacron("network create legacy --subnet 10.40.0.0/24")
    host.run("mkdir infrastructure")
    (host.home / "infrastructure/appliance.raw").write_bytes(disk("appliance"))


def run_guide(host: Host, *left_out: str) -> None:
    """Write the pages' files and type their commands, with `yes` for each question."""
    text = "".join((manual.CHECKOUT / page).read_text() for page in _PAGES)
    # The destroy comes last, so that it also removes what the second page creates.
    blocks = sorted(manual.blocks(text), key=lambda block: "$ tofu destroy" in block.text)
    exports = ["export TF_CLI_ARGS=-no-color"]
    assert set(left_out) <= {block.heading for block in blocks}
    for block in (one for one in blocks if one.heading not in left_out):
        if name := re.match(r"# (\S+\.tf)\n", block.text):
            (host.home / "infrastructure" / name[1]).write_text(block.text)
        for line in () if block.language else manual.commands(block.text):
            if line.startswith("export "):
                exports.append(line)
            elif not line.startswith("make "):
                host.run(line)
        for step in manual.steps(block):
            typed = f"cd {HOME}/infrastructure; echo yes | {step.command} 2>&1"
            printed = host.run("; ".join([*exports, typed]))
            assert align(step.output, printed, step.command) is not None, printed

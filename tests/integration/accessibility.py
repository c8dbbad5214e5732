"""axe-core, run in the page that Chromium shows. npm installs the version that axe/package-lock.json names."""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path
from typing import Any

from bench.browser import Browser

COLOUR_RULES = ["color-contrast", "link-in-text-block"]
"""Those whose result depends on the colour scheme."""


@cache
def _axe_source() -> str:
    install = ["npm", "ci", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund"]
    with tempfile.TemporaryDirectory(prefix="novacron-axe-") as folder:
        shutil.copytree(Path(__file__).with_name("axe"), folder, dirs_exist_ok=True)
        subprocess.run(install, cwd=folder, check=True)
        return Path(folder, "node_modules/axe-core/axe.min.js").read_text()


def violations(browser: Browser, rules: list[str] | None = None) -> list[Any]:
    """What axe-core finds in the open dialog, or else in the page; by default with all its standard rules."""
    if not browser.evaluate("'axe' in window"):
        browser.evaluate(f"{_axe_source()}\nnull")
    options: dict[str, Any] = {"resultTypes": ["violations"], "preload": False}
    if rules:
        options["runOnly"] = rules
    return list(
        browser.evaluate(f"""axe.run(document.querySelector('dialog[open]') ?? document, {json.dumps(options)})
            .then((result) => result.violations.flatMap(({{id, nodes}}) =>
                nodes.map((node) => [id, node.html.slice(0, 200), node.failureSummary])))""")
    )

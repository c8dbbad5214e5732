"""axe-core and the Tab key, in the page that Chromium shows."""

from __future__ import annotations

import json
from functools import cache
from typing import Any

from bench.browser import Browser
from tests import npm

COLOUR_RULES = ["color-contrast", "link-in-text-block"]
"""Those whose result depends on the colour scheme."""


@cache
def axe_source() -> str:
    return (npm.installed(npm.PAGE_TOOLS) / "node_modules/axe-core/axe.min.js").read_text()


def violations(browser: Browser, rules: list[str] | None = None) -> list[Any]:
    """What axe-core finds in the open dialog, or else in the page; by default with all its standard rules."""
    if not browser.evaluate("'axe' in window"):
        browser.evaluate(f"{axe_source()}\nnull")
    options: dict[str, Any] = {"resultTypes": ["violations"], "preload": False}
    if rules:
        options["runOnly"] = rules
    return list(
        browser.evaluate(f"""axe.run(document.querySelector('dialog[open]') ?? document, {json.dumps(options)})
            .then((result) => result.violations.flatMap(({{id, nodes}}) =>
                nodes.map((node) => [id, node.html.slice(0, 200), node.failureSummary])))""")
    )


_WATCH_FOCUS = """{
    const dialog = document.querySelector('dialog[open]'), before = document.activeElement;
    const controls = [...dialog.querySelectorAll('*')].filter((one) =>
        (one.onclick || one.matches('a[href], button, input, select, textarea, summary'))
        && one.checkVisibility() && !one.matches(':disabled, [type=radio]:not(:checked), [role=option]'));
    const missed = new Set(controls), reached = ({ target }) => missed.delete(target);
    dialog.addEventListener('focusin', reached);
    window.missedByTab = () => [...missed].filter((one) => one.isConnected).map((one) => one.outerHTML.slice(0, 200));
    window.stopTabbing = () => (dialog.removeEventListener('focusin', reached), before.focus());
    controls.length
}"""
_MOST_STOPS_OF_A_FIELD = 8
"""Tab stops at each part of a date and time."""


def missed_by_tab(browser: Browser) -> list[str]:
    """The controls of the open dialog that the Tab key does not reach. The focus ends where it was.

    Radio buttons and the options of a combobox are left out, since arrow keys reach those.
    """
    for _ in range(browser.evaluate(_WATCH_FOCUS) * _MOST_STOPS_OF_A_FIELD + 2):
        browser.press("Tab")
        if not (missed := browser.evaluate("missedByTab()")):
            break
    browser.evaluate("stopTabbing()")
    return list(missed)

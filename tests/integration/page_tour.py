"""Every view that the navigation offers, and each dialog that its buttons open, by keyboard."""

from __future__ import annotations

import os
from pathlib import Path

from bench.browser import Browser
from tests.integration.test_web_page import look

# Some buttons act at once. While the tour lasts, such a request goes nowhere.
_WATCH_REQUESTS = """{
    window.realFetch = fetch;
    window.openRequests = 0;
    window.fetch = (url, options) => {
        if (options.method !== 'GET' && !/\\/(plans|saved-files)\\//.test(url) && !url.endsWith('/plan') && !url.endsWith('/doctor')) {
            return Promise.resolve(new Response('{"detail": "not sent"}', {status: 409}));
        }
        openRequests++;
        return realFetch(url, options).finally(() => openRequests--);
    };
}"""
_SETTLED = (
    "new Promise((done) => setTimeout(() => done(!openRequests), 100))"
    ".then((idle) => idle && new Promise((done) => setTimeout(() => done(!openRequests), 100)))"
)
_BUTTONS = "[...document.querySelectorAll('main button:not(th *, :disabled)')].filter((one) => one.checkVisibility())"
_LEAVES_THE_PAGE = {"Export", "Full screen"}


def links(browser: Browser, within: str) -> list[str]:
    found = (
        f"""[...document.querySelectorAll({within + ' a[href^="#/"]'!r})].map((one) => one.hash)"""
    )
    return list(dict.fromkeys(browser.evaluate(found)))


def tour(browser: Browser, title: str, *details: str) -> list[str]:
    """Look at all views, at *details* (hashes) and their tabs. Return the titles of the dialogs."""
    browser.evaluate(_WATCH_REQUESTS)
    views, dialogs, pressed = [*links(browser, "#navigation"), *details], [], set()
    for number, view in enumerate(views):
        browser.evaluate(f"""if (location.hash !== {view!r}) {{
            document.querySelector('main').replaceChildren();
            location.hash = {view!r};
        }}""")
        browser.wait("document.querySelector('main > .view h1') !== null")
        browser.wait(_SETTLED)
        name = f"{title}-{number:02}-{view.split('/')[1]}"
        look(browser, name)
        if folder := os.environ.get("SCREENSHOTS"):
            browser.resize(1280, 800, "dark")
            Path(folder, f"{name}-dark-wide.png").write_bytes(browser.screenshot())
            browser.resize(1280, 800)
        if not any("-files/" in one for one in views):
            views += [one for one in links(browser, "main table") if "-files/" in one][:1]
        if view in details:
            views += [tab for tab in links(browser, ".tabs") if tab not in views]
        for label in browser.evaluate(f"{_BUTTONS}.map((one) => one.innerText)"):
            if (
                key := (view.split("/")[1], label)
            ) not in pressed and label not in _LEAVES_THE_PAGE:
                pressed.add(key)
                dialogs += open_by_keyboard(browser, label, f"{title}-dialog-{len(dialogs):02}")
    browser.evaluate(
        "window.fetch = realFetch; document.querySelector('#notices').replaceChildren()"
    )
    return dialogs


def open_by_keyboard(browser: Browser, label: str, name: str) -> list[str]:
    """If the button opens a dialog, that takes the focus, and Esc gives it back. Return its title."""
    button = f"{_BUTTONS}.find((one) => one.innerText === {label!r})"
    if not browser.evaluate(f"(window.pressed = {button})?.focus(), Boolean(pressed)"):
        return []  # An earlier button has changed the view.
    browser.press("Enter")
    browser.wait(_SETTLED)
    browser.evaluate("document.querySelector('#notices').replaceChildren()")
    if not (title := browser.evaluate("document.querySelector('dialog[open]')?.ariaLabel")):
        return []
    assert browser.evaluate("document.activeElement.closest('dialog') !== null"), title
    look(browser, name)
    browser.press("Escape")
    browser.wait("!document.querySelector('dialog')")
    assert browser.evaluate("document.activeElement === pressed || !pressed.isConnected"), title
    return [title]

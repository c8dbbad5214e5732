"""Fetching a file from a backup in Chromium, before a node on loopback and on installed hosts."""

from __future__ import annotations

from pathlib import Path

from bench.browser import Browser
from tests.waiting import wait_until

PATH = "nav[aria-label=Path]"


def open_folder(browser: Browser, name: str) -> None:
    """Open a volume or folder that the page lists."""
    browser.click(name, "main table")
    browser.wait(f"document.querySelector('{PATH} [aria-current]').innerText === {name!r}")


def download(browser: Browser, button: str, saved_as: Path) -> Path:
    """Click *button*, and wait until the browser has given the file its final name."""
    folder = str(saved_as.parent)
    browser.send_command("Browser.setDownloadBehavior", behavior="allow", downloadPath=folder)
    browser.click(button, "main")
    browser.wait_for_text("Your browser shows the download", "main")
    wait_until(saved_as.exists)
    return saved_as


def fetch_file(browser: Browser, volume: str, path: str, folder: Path) -> bytes:
    """Return a file of the first backup or snapshot that the page lists, saved into *folder*."""
    browser.click("Browse files", "main")
    *folders, name = path.strip("/").split("/")
    for step in volume, *folders:
        open_folder(browser, step)
    return download(browser, f"Download: {name}", folder / name).read_bytes()

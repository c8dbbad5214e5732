"""Reads a QR code off the screen with jsQR, which shares no code with the page's encoder."""

from __future__ import annotations

import base64

from bench.browser import Browser
from tests import npm

_DECODE = """(async (png) => {
    const picture = await createImageBitmap(new Blob([Uint8Array.from(atob(png), (one) => one.charCodeAt(0))]));
    const canvas = new OffscreenCanvas(picture.width, picture.height).getContext('2d');
    canvas.drawImage(picture, 0, 0);
    const { data, width, height } = canvas.getImageData(0, 0, picture.width, picture.height);
    return jsQR(data, width, height, { inversionAttempts: 'dontInvert' })?.data ?? null;
})"""


def scan_screen(browser: Browser) -> str | None:
    """Return the text of the QR code that is visible in the window, as a phone would read it."""
    if not browser.evaluate("'jsQR' in window"):
        source = (npm.installed(npm.QR_READER) / "node_modules/jsqr/dist/jsQR.js").read_text()
        browser.evaluate(f"{source}\nnull")
    text: str | None = browser.evaluate(
        f"{_DECODE}({base64.b64encode(browser.screenshot()).decode()!r})"
    )
    return text

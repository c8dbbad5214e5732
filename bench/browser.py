"""Drive Debian's headless Chromium by mouse, keyboard and visible text.

Uses the DevTools protocol over a pipe, because a WebDriver would require the full desktop browser.
"""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
import os
import signal
import socket
import subprocess
import time
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from bench.harness import BenchError

TIMEOUT_SECONDS = 300.0
"""Generous, to allow for a heavily loaded host."""

_FLAGS = (
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--no-proxy-server",
)
_KEYS = {"Enter": (13, "\r"), "Tab": (9, ""), "Escape": (27, ""), "/": (191, "/"), "]": (221, "")}
_KEYS |= {
    "End": (35, ""),
    "ArrowLeft": (37, ""),
    "ArrowDown": (40, ""),
    "ArrowUp": (38, ""),
    "k": (75, ""),
}
_ACTIVE_SCOPE = "(document.querySelector('dialog[open]') ?? document.querySelector({!r}))"
_MAX_CLICK_ATTEMPTS = 10
# The page can move a control between measuring and clicking, as when data arrives above it. Such a
# click must not reach whatever is there now; `end` says whether it missed.
_GUARD_CLICK = """isWanted => {
    const listening = new AbortController();
    let missed = false;
    const check = event => {
        if (!event.isTrusted) return;
        missed ||= !event.composedPath().some(isWanted);
        if (missed) {
            event.preventDefault();
            event.stopImmediatePropagation();
        }
        if (event.type === 'click') listening.abort();
    };
    for (const type of ['mousedown', 'click']) addEventListener(type, check, {capture: true, signal: listening.signal});
    return window.clickGuard = {end: () => (listening.abort(), missed)};
}"""


class Browser:
    """One browser tab, controlled through the DevTools protocol."""

    def __init__(self, pipe: socket.socket) -> None:
        self._pipe = pipe
        self._received = b""
        self._numbers = itertools.count(1)
        self._session: dict[str, str] = {}
        self.faults: list[str] = []
        """Uncaught exceptions and security policy violations."""
        self._lost_requests: deque[str] = deque(maxlen=5)
        """The last that got no response, which may be why a page stays empty."""
        target = self.send_command("Target.createTarget", url="about:blank")
        self._session = self.send_command("Target.attachToTarget", **target, flatten=True)
        for domain in ("Runtime", "Log", "Page"):
            self.send_command(f"{domain}.enable")
        self.resize(1280, 800)

    def send_command(self, method: str, **params: Any) -> Any:
        number = next(self._numbers)
        request = {"id": number, "method": method, "params": params, **self._session}
        self._pipe.sendall(json.dumps(request).encode() + b"\0")
        while (message := self._read_message()).get("id") != number:
            event = message.get("params", {})
            if "exceptionDetails" in event or event.get("entry", {}).get("source") == "security":
                self.faults.append(json.dumps(event))
            elif "net::ERR_" in (entry := event.get("entry", {})).get("text", ""):
                self._lost_requests.append(f"{entry.get('url')}: {entry['text']}")
        if "error" in message:
            raise BenchError(f"{method}: {message['error']}")
        return message["result"]

    def _read_message(self) -> Any:
        while b"\0" not in self._received:
            if not (more := self._pipe.recv(1 << 20)):
                raise BenchError("chromium-headless-shell exited or is not installed")
            self._received += more
        message, _, self._received = self._received.partition(b"\0")
        return json.loads(message)

    def evaluate(self, script: str) -> Any:
        done = self.send_command(
            "Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True
        )
        if "exceptionDetails" in done:
            raise BenchError(f"{script}: {done['result'].get('description')}")
        return done["result"].get("value")

    def wait(self, script: str) -> Any:
        """Poll the JavaScript expression *script* until it is truthy, and return its value."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline and not self.faults:
            with contextlib.suppress(BenchError):  # The element may not exist yet.
                if found := self.evaluate(script):
                    return found
            time.sleep(0.1)
        troubles = [*self.faults, *self._lost_requests]
        raise BenchError(f"page condition not met: {script}\n{troubles}\n{self.text()}")

    def open(self, url: str) -> None:
        if error := self.send_command("Page.navigate", url=url).get("errorText"):
            self._lost_requests.append(f"{url}: {error}")

    def text(self, within: str = "body") -> str:
        return str(self.evaluate(f"document.querySelector({within!r}).innerText"))

    def wait_for_text(self, text: str, within: str = "body") -> None:
        shown = rf"document.querySelector({within!r}).innerText.replace(/\s+/g, ' ')"
        self.wait(f"{shown}.includes({json.dumps(text)})")

    def click(self, text: str, within: str = "body") -> None:
        """Click the control with this text or label, once nothing covers it."""
        for _ in range(_MAX_CLICK_ATTEMPTS):
            x, y = self.wait(f"""{{
                const isWanted = one => (one.ariaLabel ?? one.innerText) === {text!r};
                const found = [...{_ACTIVE_SCOPE.format(within)}.querySelectorAll('a, button, summary, input')]
                    .find(one => isWanted(one) && !one.disabled);
                found.scrollIntoView({{block: 'center'}});
                const box = found.getBoundingClientRect();
                const at = [box.x + box.width / 2, box.y + box.height / 2];
                found.contains(document.elementFromPoint(...at)) && ({_GUARD_CLICK})(isWanted) && at
            }}""")
            for type in ("mousePressed", "mouseReleased"):
                self.send_command(
                    "Input.dispatchMouseEvent", type=type, x=x, y=y, button="left", clickCount=1
                )
            try:
                if not self.evaluate("window.clickGuard?.end()"):
                    return
            except BenchError:  # The click has led to another page.
                return
        raise BenchError(f"every click has missed {text!r}\n{self.text()}")

    def fill(self, label: str, value: str | Path | bool) -> None:
        """Set the form field (text, select, checkbox or file) whose label starts with *label*."""
        field = f"""[...{_ACTIVE_SCOPE.format("body")}.querySelectorAll('label')]
            .find(one => one.textContent.startsWith({label!r})).control"""
        tag = self.wait(f"{field}.localName")
        if isinstance(value, Path):
            handle = self.send_command("Runtime.evaluate", expression=field)["result"]["objectId"]
            self.send_command("DOM.setFileInputFiles", files=[str(value)], objectId=handle)
        elif isinstance(value, bool):
            self.evaluate(f"{field}.checked = {json.dumps(value)}")
        elif tag == "select":
            self.evaluate(
                f"[...{field}].find(one => one.text.startsWith({value!r})).selected = true"
            )
        else:
            self.evaluate(f"{field}.focus(); document.activeElement.select()")
            self.type(value)

    def type(self, text: str) -> None:
        self.send_command("Input.insertText", text=text)

    def press(self, key: str, *, control: bool = False, shift: bool = False) -> None:
        code, text = _KEYS[key]
        event = {"key": key, "windowsVirtualKeyCode": code, "modifiers": 2 * control + 8 * shift}
        self.send_command("Input.dispatchKeyEvent", type="keyDown", text=text, **event)
        self.send_command("Input.dispatchKeyEvent", type="keyUp", **event)

    def mock_response(self, path: str, answer: object) -> None:
        """Make the page's requests to *path* return *answer*, for states that are slow to set up."""
        self.evaluate(f"""{{
            const real = fetch, answer = {json.dumps(json.dumps(answer))};
            fetch = async (url, more) => url.includes({path!r}) ? new Response(answer) : real(url, more);
        }}""")

    def log_in(self, url: str, token: str) -> None:
        self.open(url)
        self.fill("Token", token)
        self.press("Enter")
        self.wait_for_text("Nodes up")

    def resize(self, width: int, height: int, scheme: str = "light") -> None:
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.send_command("Emulation.setDeviceMetricsOverride", **size)
        preferred = {"name": "prefers-color-scheme", "value": scheme}
        self.send_command("Emulation.setEmulatedMedia", features=[preferred])

    def screenshot(self) -> bytes:
        return base64.b64decode(self.send_command("Page.captureScreenshot")["data"])


@contextlib.contextmanager
def launch_chromium(folder: Path, reachable: Sequence[str] = ("127.0.0.1",)) -> Iterator[Browser]:
    """Run a browser that stores its profile in *folder* and can connect only to *reachable*."""
    ours, theirs = socket.socketpair()
    ours.settimeout(TIMEOUT_SECONDS)
    start = 'exec chromium-headless-shell "$@" 3<&0 4<&0 </dev/null >/dev/null'
    rules = ", EXCLUDE ".join(["MAP * ~NOTFOUND", *reachable])
    flags = [*_FLAGS, f"--host-resolver-rules={rules}"]
    if os.geteuid() == 0:
        flags.append("--no-sandbox")  # Chromium refuses to start as root otherwise.
    folder.mkdir(parents=True, exist_ok=True)
    log = folder / "stderr.log"
    with theirs, log.open("wb") as stderr:
        process = subprocess.Popen(
            ["sh", "-c", start, "sh", *flags, f"--user-data-dir={folder}"],
            stdin=theirs.fileno(),
            stderr=stderr,
            start_new_session=True,
        )
    with ours, process:
        try:
            try:
                browser = Browser(ours)
            except (BenchError, ConnectionError) as error:
                output = log.read_text(errors="replace")[:2000]
                raise BenchError(f"chromium-headless-shell did not start: {output}") from error
            yield browser
        finally:
            os.killpg(process.pid, signal.SIGKILL)

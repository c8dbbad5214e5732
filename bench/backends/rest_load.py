"""Continuous load on a node's REST API, recording the outcome of every call."""

from __future__ import annotations

import http.client
import json
import ssl
import threading
import time
from collections import Counter
from itertools import pairwise
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self

CALL_TIMEOUT_SECONDS = 60.0
"""Far above the node's own timeouts, so a call that exceeds it was really lost."""
_PAUSE_SECONDS = 0.02

READ_PATHS = ("/livez", "/readyz", "/api/v1/status", "/api/v1/health")


class Outcome(NamedTuple):
    path: str
    status: int
    """0 means no response: the connection was refused, reset or timed out."""
    seconds: float
    document: Any
    ended: float = 0.0
    """A ``time.monotonic()`` value."""


class Client:
    """A REST client that opens a new connection for each call, like curl in a script."""

    def __init__(self, address: str, token: str = "", *, authority: Path | None = None) -> None:
        """Use TLS if *authority*, the PEM file of a trusted CA, is given."""
        host, _, port = address.rpartition(":")
        self._host, self._port = host.strip("[]"), int(port)
        self._token = token
        self._context = None
        if authority is not None:
            self._context = ssl.create_default_context(cafile=str(authority))

    def call(self, method: str, path: str, body: Any = None) -> Outcome:
        began = time.monotonic()
        connection = self._connection()
        headers = {"authorization": f"Bearer {self._token}"} if self._token else {}
        data = None
        if body is not None:
            data = json.dumps(body).encode()
            headers["content-type"] = "application/json"
        status, document = 0, None
        try:
            connection.request(method, path, body=data, headers=headers)
            response = connection.getresponse()
            content = response.read()
            status = response.status
            document = json.loads(content)
        except (OSError, http.client.HTTPException, ValueError) as exc:
            document = document or repr(exc)
        finally:
            connection.close()
        ended = time.monotonic()
        return Outcome(path, status, ended - began, document, ended)

    def _connection(self) -> http.client.HTTPConnection:
        if self._context is None:
            return http.client.HTTPConnection(self._host, self._port, timeout=CALL_TIMEOUT_SECONDS)
        return http.client.HTTPSConnection(
            self._host, self._port, timeout=CALL_TIMEOUT_SECONDS, context=self._context
        )


def admin_token(data: Path) -> str:
    return (data / "secrets" / "admin.token").read_text().strip()


class Load:
    """A context manager that reads and creates tokens through *client* in background threads."""

    def __init__(self, client: Client, *, writers: int = 2) -> None:
        self._client = client
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self._outcomes: list[Outcome] = []
        self.acknowledged: dict[str, str] = {}
        """Secret by id of each token whose creation returned 201."""
        self._threads = [threading.Thread(target=self._read_loop)]
        self._threads += [
            threading.Thread(target=self._write_loop, args=(number,)) for number in range(writers)
        ]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _read_loop(self) -> None:
        number = 0
        while not self._stop.wait(_PAUSE_SECONDS):
            self._record(self._client.call("GET", READ_PATHS[number % len(READ_PATHS)]))
            number += 1

    def _write_loop(self, writer: int) -> None:
        number = 0
        while not self._stop.wait(_PAUSE_SECONDS):
            body = {"name": f"load {writer} {number}", "role": "viewer", "ttl": 3600}
            outcome = self._client.call("POST", "/api/v1/tokens", body)
            self._record(outcome)
            if outcome.status == 201:
                with self._lock:
                    self.acknowledged[outcome.document["id"]] = outcome.document["secret"]
            number += 1

    def _record(self, outcome: Outcome) -> None:
        with self._lock:
            self._outcomes.append(outcome)

    def first_write(self, since: float) -> float | None:
        """Return the monotonic time of the first write acknowledged after *since*, if any."""
        with self._lock:
            return next(
                (
                    outcome.ended
                    for outcome in self._outcomes
                    if outcome.ended > since and outcome.status == 201
                ),
                None,
            )

    def drain_outcomes(self) -> list[Outcome]:
        """Return and clear the outcomes recorded so far."""
        with self._lock:
            taken, self._outcomes = self._outcomes, []
        return taken


def count_statuses(outcomes: list[Outcome]) -> dict[str, Counter[int]]:
    """Count the HTTP status codes of each path."""
    found: dict[str, Counter[int]] = {}
    for outcome in outcomes:
        found.setdefault(outcome.path, Counter())[outcome.status] += 1
    return found


def longest_outage(outcomes: list[Outcome]) -> float:
    """Return the longest gap between two responses, in seconds."""
    ended = sorted(outcome.ended for outcome in outcomes if outcome.status != 0)
    return max((after - before for before, after in pairwise(ended)), default=0.0)


def slowest_by_path(outcomes: list[Outcome]) -> dict[str, float]:
    """Return the seconds taken by the slowest call to each path."""
    found: dict[str, float] = {}
    for outcome in outcomes:
        found[outcome.path] = max(found.get(outcome.path, 0.0), outcome.seconds)
    return found

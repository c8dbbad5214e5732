"""The operator's own certificate for the page and the API: who gets it, and its renewals.

It is served beside the node's certificate from the cluster's CA, never instead of it. So whatever
is wrong with it costs only a browser's warning, and is reported instead of failing the node.
"""

from __future__ import annotations

import contextlib
import logging
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from novacron.component import NodeView
from novacron.config.schema import ApiSettings
from novacron.observe import Gauge
from novacron.pacing.timeouts import hang_timeout
from novacron.security.errors import CertificateError
from novacron.security.pki.certificates import Certificates
from novacron.security.pki.material import Material

if TYPE_CHECKING:
    from novacron.security.pki.api_certificate_files import LoadedCertificate

POLL_SECONDS = 30.0
READ_TIMEOUT_SECONDS = hang_timeout(10.0)
BOOT_WAIT_SECONDS = hang_timeout(2.0)
"""Well below the API's start timeout: files on a dead mount must not fail the boot."""
_MAX_WARNING_SECONDS = 14 * 86400.0
_WARNING_FRACTION = 0.2
"""Of the lifetime. ACME clients renew with a third left, so only a failed renewal gets this far."""

_LOG = logging.getLogger("novacron.security")
_EXPIRY = Gauge(
    "novacron_api_certificate_expiry_timestamp_seconds",
    "Expiry time of the certificate served from api.certificate, in seconds since the epoch.",
)
_EXPIRING = Gauge(
    "novacron_api_certificate_expiring",
    "1 if the certificate served from api.certificate is overdue for renewal, otherwise 0.",
)
_UNUSABLE = Gauge(
    "novacron_api_certificate_unusable",
    "1 if the files of api.certificate cannot be used, otherwise 0.",
)


class ApiCertificate:
    """Follows the files of ``api.certificate`` and ``api.certificate_key``, whose paths are fixed."""

    def __init__(
        self,
        settings: ApiSettings,
        certificates: Certificates,
        node: NodeView,
        now: Callable[[], float],
        *,
        has_tls: bool,
    ) -> None:
        self._path = settings.certificate
        self._key_path = settings.certificate_key
        self._certificates = certificates
        self._node = node
        self._now = now
        self._has_tls = has_tls
        self.loaded: LoadedCertificate | None = None
        """The certificate that is served: the last one that was usable."""
        self.error: CertificateError | None = None
        """Why the files were unusable when they were last read."""
        self._synchronized: tuple[LoadedCertificate, Material] | None = None
        self._cluster_names: tuple[str, ...] = ()
        self._warnings: list[str] = []
        self._lock = trio.Lock()
        # A read that hangs keeps its token, so a dead mount cannot use up the node's threads.
        self._threads = trio.CapacityLimiter(1)
        self._watching = trio.CancelScope()
        self._reported = trio.Event()

    def context_for(self, server_name: str, *, is_command_line: bool) -> ssl.SSLContext | None:
        """Return the context for a client that asks for *server_name*; None for the cluster's.

        A client that verifies with the cluster's CA can only be using an IP address, which has no
        server name, or a name in the node's certificate. Where both certificates have the name,
        the command line keeps the cluster's, since its contexts have pinned that CA.
        """
        loaded, material = self.loaded, self._certificates.material
        if loaded is None or not covers(loaded.names, server_name):
            return None
        if self._synchronized != (loaded, material):
            from novacron.security.pki.api_certificate_files import trust_cluster

            self._cluster_names = trust_cluster(loaded.context, material)
            self._synchronized = loaded, material
        if is_command_line and covers(self._cluster_names, server_name):
            return None
        return loaded.context

    async def start(self, nursery: trio.Nursery) -> None:
        """Follow the files until :meth:`close`, and wait briefly for their first reading."""
        nursery.start_soon(self._watch)
        with trio.move_on_after(BOOT_WAIT_SECONDS):
            await self._reported.wait()

    def close(self) -> None:
        """Stop following the files, and withdraw the warnings and metrics."""
        self._watching.cancel()
        self._set_warnings([])
        for gauge in (_EXPIRY, _EXPIRING, _UNUSABLE):
            gauge.remove()

    async def load(self) -> bool:
        """Read the files, and return whether they had a new certificate. Raises CertificateError."""
        async with self._lock:
            previous = self.loaded
            with trio.move_on_after(READ_TIMEOUT_SECONDS):
                self.loaded = await trio.to_thread.run_sync(
                    self._load_blocking, previous, abandon_on_cancel=True, limiter=self._threads
                )
                if self.loaded is not previous:
                    _LOG.info("loaded the API certificate", extra={"names": self.loaded.names})
                return self.loaded is not previous
        raise CertificateError(
            f"cannot read {self._path}",
            why="its file system does not respond",
            remedy="keep the certificate and its key on a local disk",
            key="api.certificate",
        )

    async def refresh(self) -> bool:
        """Like :meth:`load`, but report the outcome in the log, the status and the metrics too."""
        try:
            changed = await self.load()
        except CertificateError as exc:
            self._report(exc)
            raise
        self._report(None)
        return changed

    @property
    def consequence(self) -> str:
        """What clients get while the files are unusable."""
        if not self._has_tls:
            return "the API serves plain HTTP"
        if self.loaded is None:
            return "the API serves only the cluster's certificate"
        return "the API keeps the previous certificate"

    @property
    def has_expired(self) -> bool:
        """Whether the certificate that is served has expired."""
        return self.loaded is not None and self._now() >= self.loaded.not_after

    @property
    def is_expiring(self) -> bool:
        """Whether the certificate that is served should have been renewed by now."""
        if (loaded := self.loaded) is None:
            return False
        lifetime = loaded.not_after - loaded.not_before
        margin = min(_MAX_WARNING_SECONDS, lifetime * _WARNING_FRACTION)
        return self._now() >= loaded.not_after - margin

    def describe(self) -> str:
        """Return the names and expiry of the certificate that is served, or "" for none."""
        if (loaded := self.loaded) is None:
            return ""
        from novacron.security.pki.api_certificate_files import format_date

        verb = "expired" if self.has_expired else "expires"
        return f"the API certificate for {', '.join(loaded.names)} {verb} at {format_date(loaded.not_after)}"

    async def _watch(self) -> None:
        with self._watching:
            while True:
                try:
                    with contextlib.suppress(CertificateError):  # Reported by refresh.
                        await self.refresh()
                except Exception:
                    # The API is critical: an error that left this task would stop the node.
                    _LOG.exception("cannot load the API certificate")
                await trio.sleep(POLL_SECONDS)

    def _load_blocking(self, previous: LoadedCertificate | None) -> LoadedCertificate:
        if not self._path:
            raise CertificateError(
                "cannot use api.certificate_key",
                why="api.certificate is not set",
                remedy="set api.certificate to the certificate chain (fullchain.pem)",
                key="api.certificate",
            )
        if not self._has_tls:
            raise CertificateError(
                f"cannot use {self._path}",
                why="the API has no TLS, because api.tls is off or it listens on loopback only",
                remedy="set api.listen_address to a reachable address and api.tls to on, and restart the node",
                key="api.tls",
            )
        from novacron.security.pki.api_certificate_files import load

        return load(Path(self._path), Path(self._key_path or self._path), self._now(), previous)

    def _report(self, error: CertificateError | None) -> None:
        if self._watching.cancel_called:
            return  # A successor may be reporting by now.
        self.error = error
        warnings = [] if error is None else [f"{self.consequence}: {error}"]
        if self.is_expiring:
            warnings.append(f"{self.describe()}. Renew {self._path}, and the node loads it")
        self._set_warnings(warnings)
        _UNUSABLE.set(int(error is not None))
        _EXPIRING.set(int(self.is_expiring))
        if self.loaded is not None:
            _EXPIRY.set(self.loaded.not_after)
        self._reported.set()

    def _set_warnings(self, warnings: list[str]) -> None:
        for message in self._warnings:
            if message not in warnings:
                self._node.withdraw_warning(message)
        for message in warnings:
            if message not in self._warnings:
                _LOG.warning("%s", message)
                self._node.warn(message)
        self._warnings = warnings


def covers(names: Iterable[str], server_name: str) -> bool:
    """Return whether a certificate's *names* include *server_name*. A wildcard is one label."""
    name = server_name.lower().removesuffix(".")
    _, dot, parent = name.partition(".")
    return bool(name) and any(one == name or (dot and one == f"*.{parent}") for one in names)

"""The security component: keys, certificates, tokens and the audit log of one node.

A normal boot reads seven small files in one worker thread, imports no cryptography and writes
nothing; the boot record and clock record are written in the background. The first boot creates what
is missing in dependency order: master key, keyring, CA, certificate, token file, tokens. If
interrupted, the next boot resumes. None of it is rolled back when a boot fails: deleting a master
key because a port was in use would do more harm.
"""

from __future__ import annotations

import contextlib
import logging
import os
import resource
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import trio

from novacron.component import (
    Criticality,
    FileChange,
    Health,
    HealthDepth,
    HealthState,
    NodeView,
    ObservableComponent,
    Phase,
    ReloadableComponent,
)
from novacron.config.schema import ApiSettings, NetworkSettings, SecuritySettings
from novacron.data_directory import DataDirectory
from novacron.environment.identity import Identity
from novacron.files import documents
from novacron.files.disk_full import RETRY_SECONDS, has_been_ready, is_disk_full
from novacron.pacing import clock
from novacron.security.access.tokens import NodeTokens
from novacron.security.audit.log import AuditLog
from novacron.security.clock import ClockRecord, ClockStepDetector, format_duration
from novacron.security.errors import AuditUnavailableError, ClockSetBackError, StorageFailedError
from novacron.security.keys.keyring import Keyring
from novacron.security.keys.master import Pkcs11Options
from novacron.security.pki.certificates import Certificates
from novacron.security.pki.names import certificate_names
from novacron.security.storage import make_directories

if TYPE_CHECKING:
    from novacron.security.pki.api_certificate import ApiCertificate
    from novacron.security.pki.issuer import CertificateIssuer
    from novacron.security.pki.join_tokens import JoinTokens

MAINTENANCE_INTERVAL_SECONDS = 3600.0
"""Renewal windows span days, and an hour keeps the clock record fresh enough."""
FILE_POLL_INTERVAL_SECONDS = 60.0
"""How often to ``stat`` the certificate to detect an external replacement."""

_STALE_TEMP_FILE_SECONDS = 3600.0

_LOG = logging.getLogger("novacron.security")


class Security(ObservableComponent, ReloadableComponent):
    """The component for secrets, encryption, authentication and authorization."""

    name: ClassVar[str] = "security"
    phase: ClassVar[Phase] = Phase.CORE
    criticality: ClassVar[Criticality] = Criticality.CRITICAL
    reloadable_keys: ClassVar[frozenset[str]] = frozenset(
        {
            "security.master_key",
            "security.pkcs11_module",
            "security.pkcs11_pin",
            "security.pkcs11_timeout",
        }
    )
    # The certificate is read together with its key and CA bundle.
    file_keys: ClassVar[Sequence[str]] = ("security.master_key", "security.certificate")

    def __init__(
        self,
        identity: Identity,
        settings: SecuritySettings,
        network: NetworkSettings,
        api: ApiSettings,
        directory: DataDirectory,
        node: NodeView,
    ) -> None:
        self._identity = identity
        self._settings = settings
        self._directory = directory
        self._node = node
        # Looked up at each call, so that everything here sees the same clock.
        self.now: Callable[[], float] = lambda: clock.wall()
        now = self.now
        self.keyring = Keyring.from_settings(settings, directory, now=now)
        names = certificate_names(
            network.listen_address, network.advertise_address, api.listen_address
        )
        self.certificates = Certificates(
            directory, settings, self.keyring, names, seeds=network.seeds, now=now
        )
        self.api_certificate: ApiCertificate | None = None
        """The operator's own certificate for the API, if there is one; set by the API component."""
        self.tokens = NodeTokens(directory, now=now)
        self.audit = AuditLog.from_settings(settings, directory, now=now)
        self.clock = ClockRecord(directory, now=now)
        self._steps = ClockStepDetector(now)
        self._warned: set[str] = set()
        self._active_warnings: dict[str, str] = {}
        """Warnings that are withdrawn once their cause is resolved, by subject."""
        self._set_back_warning = ""
        self._audit_warning = ""
        self._was_invalid = False
        self._maintenance_due = 0.0
        self._maintenance_requested = trio.Event()
        self._maintenance_error = ""
        self._waits_for_space = False
        self._master_key_stamp: documents.Stamp | None = None
        self._opened = False
        self._boot_recorded = trio.Event()
        self._maintenance_scope = trio.CancelScope()
        self._lock = trio.Lock()

    def preflight(self) -> None:
        """Check keys and certificates without changing them; raises like :meth:`initialize`."""
        # Skip an HSM: a wrong PIN would count towards the token's lockout.
        if not self.master_key_in_hsm:
            self.keyring.check()
        self.certificates.check(self._identity.peek_node_id() or "")

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Open the keyring, certificates, tokens and audit log, and start maintenance.

        Raises:
          SecretReferenceError, KeyringError, KeyModuleError: The keys are unusable.
          KeyModuleUnavailableError, RenewalPendingError: The HSM or the voters do not respond.
          CertificateError, ClockSetBackError: The certificates are unusable.
          StorageFailedError: A disk error occurred.
        """
        node_id = str(self._identity.node_id)
        created, warnings = await trio.to_thread.run_sync(self._open, node_id)
        self._report_new_warnings(warnings)
        self._set_warning("set back", self._set_back_warning)
        self._set_warning("audit", self._audit_warning)
        self._set_warning("expiry", self.certificates.expiry_warning)
        self._maintenance_due = trio.current_time() + MAINTENANCE_INTERVAL_SECONDS
        self._opened = True
        if created:
            _LOG.info(
                "created the node's keys, certificates and admin token; the token is in %s",
                self.tokens.admin_path,
            )
        self._boot_recorded = trio.Event()
        self._maintenance_scope = trio.CancelScope()
        nursery.start_soon(self._audit_node_start, created, warnings)
        nursery.start_soon(self._maintenance_loop, self.certificates.material.certificate)

    @cached_property
    def join_tokens(self) -> JoinTokens:
        """The store of this node's join tokens, created on first use."""
        from novacron.security.pki.join_tokens import JoinTokens

        return JoinTokens(self._directory, now=self.now)

    @property
    def master_key_in_hsm(self) -> bool:
        return self._settings.master_key.startswith("pkcs11:")

    def issuer(self) -> CertificateIssuer:
        """Return the node certificate issuer. Use a thread: the first call imports X.509."""
        from novacron.security.pki.issuer import CertificateIssuer

        return CertificateIssuer(
            self._directory,
            self._settings,
            self.keyring,
            self.join_tokens,
            self.certificates.revocations,
            str(self._identity.node_id),
            now=self.now,
        )

    def _open(self, node_id: str) -> tuple[bool, list[str]]:
        """Do all the disk I/O of a boot, in a single worker thread call."""
        first = documents.file_stamp(self.keyring.path) is None
        with _preload_x509() if first else contextlib.nullcontext():
            return self._load_credentials_and_audit_log(node_id)

    def _load_credentials_and_audit_log(self, node_id: str) -> tuple[bool, list[str]]:
        if not self._settings.core_dumps:
            _disable_core_dumps()
        for path in make_directories(self._directory):
            _remove_stale_temp_files(path)
        warnings = [damaged] if (damaged := self.clock.load()) else []
        behind = self.clock.seconds_behind()
        self._master_key_stamp = _master_key_stamp(self._settings)
        self.keyring.open()
        try:
            if (rotated := self.keyring.rotate_if_due()) is not None:
                _LOG.info("created a new data key", extra={"key_id": rotated})
        except StorageFailedError as exc:
            if not (is_disk_full(exc) and has_been_ready(self._directory)):
                raise
            self._note_maintenance_error(exc)
        try:
            warnings += self.certificates.open(node_id)
        except ClockSetBackError as exc:
            if behind <= self._settings.clock_tolerance:
                raise
            raise ClockSetBackError(
                "the clock was set back",
                why=f"the clock is {format_duration(behind)} behind the latest time this node has seen, and certificates are not yet valid ({exc.why})",
                remedy="set the clock (timedatectl set-ntp true) and start the node again; see the "
                "runbook clock-set-back",
                key="security.clock_tolerance",
            ) from exc
        self._set_back_warning = ""
        if behind > self._settings.clock_tolerance:
            self._set_back_warning = f"The clock was set back: it is {format_duration(behind)} behind the latest time this node has seen. Tokens and certificates expire late until it is corrected; set it with timedatectl, and see the runbook clock-set-back."
            warnings.append(self._set_back_warning)
        created, more = self.tokens.open_blocking()
        warnings += more
        more = self.audit.open_blocking()
        self._audit_warning = more[-1] if more and self.audit.failure else ""
        return created, warnings + more

    async def _audit_node_start(self, created: bool, warnings: list[str]) -> None:
        details = {"boot_id": self._node.boot_id, "first": created, "warnings": warnings}
        try:
            await self.record("node.start", "node", **details)
            if expired := self.certificates.renewed_expired:
                serial = self.certificates.material.serial
                _LOG.info("renewed the expired certificate", extra={"serial": serial})
                await self.record("certificate.renew", f"certificate:{serial}", expired=expired)
            await trio.to_thread.run_sync(self.clock.advance)
        except (AuditUnavailableError, StorageFailedError) as exc:
            # Keep serving: health reports the failure, and the audit log itself refuses changes.
            if isinstance(exc, AuditUnavailableError):
                self.audit.defer("node.start", f"node:{self._identity.node_id}", "node", details)
            self._note_maintenance_error(exc)
            if self._waits_for_space:
                self._maintenance_requested.set()
            _LOG.error("cannot record the node start audit event", extra={"why": str(exc)})
        finally:
            self._boot_recorded.set()

    def _note_maintenance_error(self, error: Exception) -> None:
        self._maintenance_error = str(error) or type(error).__name__
        self._waits_for_space = is_disk_full(error)

    async def _maintenance_loop(self, path: Path) -> None:
        """Run maintenance hourly, after a failure, and when the certificate at *path* changes."""
        seen = documents.file_stamp(path)
        with self._maintenance_scope:
            async with self._lock:
                await self._retire_old_master_key()
            while True:
                pause = RETRY_SECONDS if self._waits_for_space else FILE_POLL_INTERVAL_SECONDS
                with trio.move_on_after(pause):
                    await self._maintenance_requested.wait()
                self._check_clock()
                self._maintenance_requested = trio.Event()
                if self.audit.failure:
                    async with self._lock:
                        await self.audit.retry()
                with contextlib.suppress(AuditUnavailableError):  # reported by health
                    await self.audit.flush_denials()
                stamp = documents.file_stamp(path)
                # Always retry after a failure: the files may have been only partly replaced.
                needs_retry = self._maintenance_error or self._was_invalid
                if needs_retry or stamp != seen or trio.current_time() >= self._maintenance_due:
                    self._maintenance_due = trio.current_time() + MAINTENANCE_INTERVAL_SECONDS
                    async with self._lock:
                        await self.run_maintenance()
                    seen = stamp

    def _check_clock(self) -> None:
        """Report clock steps, and trigger maintenance when the certificate's validity changes.

        Health checks call it, so it needs no timer of its own.
        """
        self._steps.check()
        invalid = bool(self._certificate_problem())
        self._set_warning("step", self._steps.warning)
        if self.clock.seconds_behind() <= self._settings.clock_tolerance:
            self._set_warning("set back", "")
        if invalid != self._was_invalid:
            self._was_invalid, self._maintenance_due = invalid, 0.0
            self._maintenance_requested.set()

    def _certificate_problem(self) -> str:
        """Return why TLS would reject this node's certificate now, or "" if it is valid."""
        material, now = self.certificates.material, self.now()
        if now < material.not_before:
            return (
                f"the node's certificate is not valid before {documents.format_time(material.not_before)}: "
                "the host's clock is behind, or the issuer's was ahead; see the runbook clock-set-back"
            )
        for whose, end in (("node's", material.not_after), ("CA's", material.ca_not_after)):
            if now >= end:
                return (
                    f"the {whose} certificate expired {format_duration(now - end)} ago; see the runbook "
                    "expired-certificate"
                )
        return ""

    async def run_maintenance(self) -> None:
        """Rotate keys, renew certificates and prune the audit log as due; log any failure."""
        try:
            rotated = await trio.to_thread.run_sync(self.keyring.rotate_if_due)
            if rotated is not None:
                await self.record("key.rotate", f"key:{rotated}")
            await self.renew_certificate(force=False)
            # A clock that has just jumped may be wrong, and neither of these can be undone.
            if not self._steps.warning:
                await trio.to_thread.run_sync(self.clock.advance)
                await trio.to_thread.run_sync(self.audit.prune_blocking)
            await self._retire_old_master_key()
        except Exception as exc:
            before = self._maintenance_error
            self._note_maintenance_error(exc)
            # A certificate validity error contains the current time, so it differs every time.
            if self._maintenance_error != before and not (before and self._was_invalid):
                _LOG.error(
                    "cannot renew keys and certificates; retrying every minute",
                    extra={"why": self._maintenance_error},
                )
        else:
            self._maintenance_error, self._waits_for_space = "", False

    async def reload(self, settings: SecuritySettings) -> None:
        """Switch to a new master key or new PKCS#11 module settings.

        The keyring stays usable throughout, because the node already holds the ring key.

        Raises:
          KeyringError, SecretReferenceError, KeyModuleError, KeyModuleUnavailableError: The new
          master key is unusable; the old one stays in use until a reload succeeds.
        """
        if settings != self._settings:
            async with self._lock:
                await self._switch_master_key(settings)

    async def reread(self, key: str) -> FileChange:
        """Reload the master key or certificate files named by the config *key*.

        Raises like :meth:`reload`, or CertificateError if the new files do not match.
        """
        if not self._opened:
            return FileChange()  # The files are read at startup.
        async with self._lock:
            if key != "security.master_key":
                return FileChange(applied=await self._reread_certificates())
            stamp = await trio.to_thread.run_sync(_master_key_stamp, self._settings)
            if stamp == self._master_key_stamp:
                return FileChange()
            await self._switch_master_key(self._settings)
            return FileChange(applied=[key])

    async def _reread_certificates(self) -> list[str]:
        """Reload the certificate files now; return the config keys whose files changed."""
        if not self._settings.certificate:
            return []
        before = self.certificates.material.trusted
        with contextlib.suppress(AuditUnavailableError):  # Already in use; health reports it.
            await self.renew_certificate(force=False)
        after = self.certificates.material.trusted
        keys = ("security.ca_certificate", "security.certificate")
        return [key for key, old, new in zip(keys, before, after, strict=True) if old != new]

    async def _switch_master_key(self, settings: SecuritySettings) -> None:
        """Switch to the configured master key. On error, the previous key stays in use."""
        options = Pkcs11Options.from_settings(settings, self._directory)
        stamp = await trio.to_thread.run_sync(_master_key_stamp, settings)
        await trio.to_thread.run_sync(
            lambda: self.keyring.switch_master_key(settings.master_key, options, finish=False)
        )
        self._settings, self._master_key_stamp = settings, stamp
        _LOG.info("switched to the configured master key")
        with contextlib.suppress(AuditUnavailableError):  # reported by health
            await self.record("key.take_over", "keyring")
        with contextlib.suppress(AuditUnavailableError):
            await self._retire_old_master_key()

    async def _retire_old_master_key(self) -> None:
        """Complete a master key rotation, so that the old key no longer opens the keyring."""
        if not self.keyring.is_rotation_pending():
            return
        try:
            retired = await trio.to_thread.run_sync(self.keyring.finish_rotation)
        except Exception as exc:
            _LOG.warning(
                "cannot retire the previous master key, which still opens the keyring; will retry",
                extra={"why": str(exc)},
            )
            return
        if retired:
            _LOG.info("retired the previous master key")
            await self.record("key.settle", "keyring")

    async def renew_certificate(self, *, force: bool = True) -> bool:
        """Install a newer certificate if one is available; with *force*, issue one.

        New handshakes use it immediately, even in existing TLS contexts.
        """
        material, warnings = await trio.to_thread.run_sync(
            lambda: self.certificates.find_renewal(force=force)
        )
        self._report_new_warnings(warnings)
        self._set_warning("expiry", self.certificates.expiry_warning)
        if material is None:
            return False
        self.certificates.install(material)
        _LOG.info(
            "installed a new certificate",
            extra={"serial": material.serial, "names": material.names},
        )
        await self.record("certificate.renew", f"certificate:{material.serial}")
        return True

    async def record(self, action: str, target: str, **details: object) -> None:
        """Write an audit record with this node as the actor."""
        await self.audit.append(action, f"node:{self._identity.node_id}", target, details=details)

    def _report_new_warnings(self, warnings: list[str]) -> None:
        """Raise each security warning on the node, unless it has been raised already."""
        for warning in warnings:
            if warning not in self._warned:
                self._warned.add(warning)
                self._node.warn(warning)

    def _set_warning(self, subject: str, warning: str) -> None:
        """Replace the warning about *subject*; an empty one withdraws it."""
        before, self._active_warnings[subject] = self._active_warnings.get(subject), warning
        if before and before != warning:
            self._warned.discard(before)
            self._node.withdraw_warning(before)
        if warning:
            self._report_new_warnings([warning])

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report degraded if the certificate is invalid, or the audit log or maintenance fails."""
        if not self._opened:
            return Health(HealthState.UNKNOWN, "not started")
        self._check_clock()
        if self.audit.failure:
            self._maintenance_requested.set()
        else:
            self._set_warning("audit", "")
        if invalid := self._certificate_problem():
            # Not unhealthy: a restart would renew nothing and drop the sessions that still work.
            return Health(HealthState.DEGRADED, invalid)
        if self.audit.failure:
            return Health(
                HealthState.DEGRADED,
                f"the audit log cannot be written: {self.audit.failure}",
                self.audit.status(),
            )
        if self._maintenance_error:
            return Health(HealthState.DEGRADED, self._maintenance_error)
        # A step may be a correction, and does not degrade service.
        return Health(HealthState.HEALTHY, self._steps.warning)

    def statistics(self) -> Mapping[str, Any]:
        """Return the status of the certificate, the data keys and the audit log."""
        if not self._opened:
            return {}
        keys = self.keyring.status()
        return {
            "certificate": self.certificates.status(),
            "data_keys": len(keys["keys"]),
            "active_key": keys["active"],
            "audit": self.audit.status(),
        }

    async def shutdown(self) -> None:
        """Stop maintenance, audit the node's stop, and close the keys and the audit log."""
        opened, self._opened = self._opened, False
        if opened:
            # Make sure that the start is recorded before the stop.
            with trio.move_on_after(1.0):
                await self._boot_recorded.wait()
        self._maintenance_scope.cancel()
        # Wait for the maintenance thread before closing its files.
        async with self._lock:
            await trio.to_thread.run_sync(self._audit_stop_and_close, opened)

    def _audit_stop_and_close(self, opened: bool) -> None:
        """Record the node stop in the audit log, then close the log, certificates and keyring."""
        try:
            if opened:
                self.audit.flush_denials_blocking()
                self.audit.append_blocking(
                    "node.stop",
                    f"node:{self._identity.node_id}",
                    "node",
                    details={"boot_id": self._node.boot_id},
                )
                if not self._steps.warning:  # as in run_maintenance
                    self.clock.advance()
        except (AuditUnavailableError, StorageFailedError) as exc:
            _LOG.error("cannot record the node stop audit event", extra={"why": str(exc)})
        finally:
            self.audit.close_blocking()
            self.certificates.close()
            self.keyring.close()


def _master_key_stamp(settings: SecuritySettings) -> documents.Stamp | None:
    """Return the stamp of an operator-supplied master key file, or None for other sources."""
    scheme, _, path = settings.master_key.partition(":")
    return documents.file_stamp(Path(path)) if scheme == "file" and path else None


def _disable_core_dumps() -> None:
    """Disable core dumps, which would contain keys; systemd-coredump honours the soft limit too."""
    _, hard = resource.getrlimit(resource.RLIMIT_CORE)
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_CORE, (0, hard))


def _remove_stale_temp_files(directory: Path) -> None:
    """Remove temporary files left by a process killed during a durable write."""
    horizon = clock.wall() - _STALE_TEMP_FILE_SECONDS
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.name.startswith(".") and entry.name.endswith(".tmp"):
                # Skip recent files: the CLI may be writing them now.
                with contextlib.suppress(OSError):
                    if entry.stat(follow_symlinks=False).st_mtime < horizon:
                        os.unlink(entry.path)


@contextlib.contextmanager
def _preload_x509() -> Iterator[None]:
    """Import X.509 (30 ms) in a background thread while the first boot waits for the disk."""

    def import_x509() -> None:
        # The code that needs it reports why it cannot be imported.
        with contextlib.suppress(ImportError):
            import cryptography.x509  # noqa: F401

    thread = threading.Thread(target=import_x509, name="novacron import x509", daemon=True)
    try:
        thread.start()
    except RuntimeError:
        # Thread limit reached: the module is imported on first use instead.
        yield
        return
    try:
        yield
    finally:
        thread.join()

"""The security component: keys, certificates, tokens and the audit log of one node.

A boot that finds everything in order reads seven small files in one worker thread, imports no
cryptography, writes nothing and waits for no disk; what it has to write (that it booted, that time
went on) is written in the background. The first boot makes what is missing in an order in which
each file needs only those before it: master key, keyring, authority, certificate, token file,
tokens. Cut short anywhere, the next boot goes on. None of it is undone when that boot fails:
removing a master key because a port was taken would be the greater harm.
"""

from __future__ import annotations

import contextlib
import logging
import os
import resource
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import trio

from novacron import documents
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
from novacron.observe import Gauge
from novacron.security.access.tokens import Tokens
from novacron.security.audit.log import AuditLog
from novacron.security.clock import ClockRecord, ClockSteps
from novacron.security.errors import AuditUnavailableError, ClockSetBackError, StorageFailedError
from novacron.security.keys.keyring import Keyring
from novacron.security.keys.master import ModuleOptions
from novacron.security.pki.certificates import Certificates
from novacron.security.pki.names import certificate_names
from novacron.security.storage import make_directories

if TYPE_CHECKING:
    from novacron.security.pki.issuer import Issuer
    from novacron.security.pki.join_tokens import JoinTokens

UPKEEP_INTERVAL = 3600.0
"""Seconds between looks at what has to be renewed. Windows are days wide; an hour keeps the record
of the clock fresh enough."""
FILES_INTERVAL = 60.0
"""Seconds between looks at whether somebody else replaced the certificate: one ``stat``."""
STEP_REPORT_SECONDS = 3600.0
"""How long status, health and metrics show a step of the clock."""

_ABANDONED = 3600.0
"""Seconds after which a temporary file has no writer any more."""

_LOG = logging.getLogger("novacron.security")
_CLOCK_STEP = Gauge(
    "novacron_clock_step_seconds",
    "The latest jump of the host's clock within an hour, negative if back; 0 for none.",
)


class Security(ObservableComponent, ReloadableComponent):
    """Secrets, encryption, authentication, authorisation."""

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
    # The certificate is read together with its key and its authorities.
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
        self.now: Callable[[], float] = lambda: time.time()
        now = self.now
        self.keyring = Keyring.of(settings, directory, now=now)
        names = certificate_names(
            network.listen_address, network.advertise_address, api.listen_address
        )
        self.certificates = Certificates(directory, settings, self.keyring, names, now=now)
        self.tokens = Tokens(directory, now=now)
        self.audit = AuditLog.of(settings, directory, now=now)
        self.clock = ClockRecord(directory, now=now)
        self._steps = ClockSteps(now)
        self._step_reported_until = 0.0
        self._warned: set[str] = set()
        self._standing: dict[str, str] = {}
        """Warnings that end with their cause, by subject."""
        self._set_back_warning = ""
        self._audit_warning = ""
        self._was_invalid = False
        self._upkeep_due = 0.0
        self._upkeep_wanted = trio.Event()
        self._upkeep_failure = ""
        self._master_key_stamp: documents.Stamp | None = None
        self._opened = False
        self._boot_recorded = trio.Event()
        self._upkeep_scope = trio.CancelScope()
        self._busy = trio.Lock()

    def preflight(self) -> None:
        """Raises as :meth:`initialize`, about keys and certificates."""
        # Not in a hardware module: a wrong PIN would count against its token.
        if not self.master_key_in_hsm:
            self.keyring.check()
        self.certificates.check(self._identity.foreseen() or "")

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Open everything.

        Raises:
          SecretReferenceError, KeyringError, KeyModuleError, KeyModuleAwayError: keys.
          CertificateError, ClockSetBackError: certificates.
          StorageFailedError: the disk refuses.
        """
        node_id = str(self._identity.node_id)
        made, warnings = await trio.to_thread.run_sync(self._open, node_id)
        self._warn(warnings)
        self._set_warning("set back", self._set_back_warning)
        self._set_warning("audit", self._audit_warning)
        self._set_warning("expiry", self.certificates.expiry_warning)
        self._upkeep_due = trio.current_time() + UPKEEP_INTERVAL
        self._opened = True
        if made:
            _LOG.info(
                "Made the keys, certificates and first token of this node; the token is in %s.",
                self.tokens.admin_path,
            )
        self._boot_recorded = trio.Event()
        self._upkeep_scope = trio.CancelScope()
        nursery.start_soon(self._record_boot, made, warnings)
        nursery.start_soon(self._upkeep, self.certificates.material.certificate)

    @cached_property
    def join_tokens(self) -> JoinTokens:
        from novacron.security.pki.join_tokens import JoinTokens  # a boot needs none of it

        return JoinTokens(self._directory, now=self.now)

    @property
    def master_key_in_hsm(self) -> bool:
        return self._settings.master_key.startswith("pkcs11:")

    def issuer(self) -> Issuer:
        """The issuer of other nodes' certificates. The first call imports X.509: use a thread."""
        from novacron.security.pki.issuer import Issuer

        return Issuer(
            self._directory,
            self._settings,
            self.keyring,
            self.join_tokens,
            self.certificates.revocations,
            str(self._identity.node_id),
            now=self.now,
        )

    def _open(self, node_id: str) -> tuple[bool, list[str]]:
        """All disk work of a boot in one hop to a thread."""
        first = documents.stamp(self.keyring.path) is None
        with _x509_imported_meanwhile() if first else contextlib.nullcontext():
            return self._open_files(node_id)

    def _open_files(self, node_id: str) -> tuple[bool, list[str]]:
        if not self._settings.core_dumps:
            _forbid_core_dumps()
        for path in make_directories(self._directory):
            _sweep(path)
        warnings = [damaged] if (damaged := self.clock.load()) else []
        behind = self.clock.behind()
        self._master_key_stamp = _master_key_stamp(self._settings)
        self.keyring.open()
        rotated = self.keyring.rotate_if_due()
        if rotated is not None:
            _LOG.info("Made a new data key.", extra={"key_id": rotated})
        try:
            warnings += self.certificates.open(node_id)
        except ClockSetBackError as exc:
            if behind <= self._settings.clock_tolerance:
                raise
            raise ClockSetBackError(
                "the clock was set back",
                why=f"it is {_duration(behind)} behind the newest time this node has seen, and "
                f"certificates are not valid yet ({exc.why})",
                remedy="set the clock (timedatectl set-ntp true) and start the node again; see the "
                "runbook clock-set-back",
                key="security.clock_tolerance",
            ) from exc
        self._set_back_warning = ""
        if behind > self._settings.clock_tolerance:
            self._set_back_warning = (
                f"The clock was set back: it is {_duration(behind)} behind the newest time this "
                "node has seen. Tokens and certificates live longer than they should until it is "
                "right; set it with timedatectl, and see the runbook clock-set-back."
            )
            warnings.append(self._set_back_warning)
        made, more = self.tokens.open_blocking()
        warnings += more
        more = self.audit.open_blocking()
        self._audit_warning = more[-1] if more and self.audit.failure else ""
        return made, warnings + more

    async def _record_boot(self, made: bool, warnings: list[str]) -> None:
        boot_id = self._node.boot_id
        try:
            await self.record("node.start", "node", boot_id=boot_id, first=made, warnings=warnings)
            await trio.to_thread.run_sync(self.clock.advance)
        except (AuditUnavailableError, StorageFailedError) as exc:
            # Serving goes on: health says it, and changing calls are refused by the log itself.
            self._upkeep_failure = str(exc)
            _LOG.error("Cannot keep a record of this boot.", extra={"why": str(exc)})
        finally:
            self._boot_recorded.set()

    async def _upkeep(self, path: Path) -> None:
        seen = documents.stamp(path)
        with self._upkeep_scope:
            async with self._busy:
                await self._settle()
            while True:
                with trio.move_on_after(FILES_INTERVAL):
                    await self._upkeep_wanted.wait()
                self._check_clock()
                self._upkeep_wanted = trio.Event()
                if self.audit.failure:
                    async with self._busy:
                        await self.audit.retry()
                with contextlib.suppress(AuditUnavailableError):  # health says it
                    await self.audit.flush_denials()
                present = documents.stamp(path)
                # After a failure each time: half of what was replaced may have been there.
                troubled = self._upkeep_failure or self._was_invalid
                if troubled or present != seen or trio.current_time() >= self._upkeep_due:
                    self._upkeep_due = trio.current_time() + UPKEEP_INTERVAL
                    async with self._busy:
                        await self.look_after()
                    seen = present

    def _check_clock(self) -> None:
        """Report a step of the clock, and start the upkeep when the certificate turns invalid or valid.

        Health checks call it, so it needs no timer of its own.
        """
        step, invalid = self._steps.take(), bool(self._invalid_certificate())
        if step:
            message = (
                f"The host's clock jumped {_duration(abs(step))} {'ahead' if step > 0 else 'back'}, to "
                f"{documents.to_text(self.now())}. Check it with timedatectl; see the runbook "
                "clock-set-back."
            )
            _LOG.warning("%s", message, extra={"step_seconds": round(step)})
            self._set_warning("step", message)
            self._step_reported_until = trio.current_time() + STEP_REPORT_SECONDS
            _CLOCK_STEP.set(round(step))
        elif trio.current_time() >= self._step_reported_until:
            self._set_warning("step", "")
            _CLOCK_STEP.set(0)
        if self.clock.behind() <= self._settings.clock_tolerance:
            self._set_warning("set back", "")
        if invalid != self._was_invalid:
            self._was_invalid, self._upkeep_due = invalid, 0.0
            self._upkeep_wanted.set()

    def _invalid_certificate(self) -> str:
        """Why TLS does not accept this node's certificate now; empty if it does."""
        material, now = self.certificates.material, self.now()
        if now < material.not_before:
            return (
                f"the node's certificate is not valid before {documents.to_text(material.not_before)}: "
                "the host's clock is behind, or the issuer's was ahead; see the runbook clock-set-back"
            )
        for whose, end in (("node's", material.not_after), ("CA's", material.ca_not_after)):
            if now >= end:
                return (
                    f"the {whose} certificate expired {_duration(now - end)} ago; see the runbook "
                    "expired-certificate"
                )
        return ""

    async def look_after(self) -> None:
        """Rotate, renew and record whatever is due. A failure is reported and tried again."""
        try:
            rotated = await trio.to_thread.run_sync(self.keyring.rotate_if_due)
            if rotated is not None:
                await self.record("key.rotate", f"key:{rotated}")
            await self.renew_certificate(force=False)
            # A clock that has just jumped may be wrong, and neither of these can be undone.
            if not self._standing.get("step"):
                await trio.to_thread.run_sync(self.clock.advance)
                await trio.to_thread.run_sync(self.audit.prune_blocking)
            await self._settle()
        except Exception as exc:
            before, self._upkeep_failure = self._upkeep_failure, str(exc) or type(exc).__name__
            # The refusal of a certificate for its dates names the time, so it differs each time.
            if self._upkeep_failure != before and not (before and self._was_invalid):
                _LOG.error(
                    "Cannot renew keys and certificates; it is tried again every minute.",
                    extra={"why": self._upkeep_failure},
                )
        else:
            self._upkeep_failure = ""

    async def reload(self, settings: SecuritySettings) -> None:
        """Go over to another master key, or reach its module in another way.

        The keyring stays usable throughout: the node works with the ring key it has, whether the
        new master key opens it or not.

        Raises:
          KeyringError, SecretReferenceError, KeyModuleError, KeyModuleAwayError: the new master key
            cannot be used; the other one stays until a reload succeeds.
        """
        if settings != self._settings:
            async with self._busy:
                await self._take_over(settings)

    async def reread(self, key: str) -> FileChange:
        """Raises as :meth:`reload`, or CertificateError: the new files do not fit together."""
        if not self._opened:
            return FileChange()  # It reads them when it starts.
        async with self._busy:
            if key != "security.master_key":
                return FileChange(applied=await self._reread_certificates())
            stamp = await trio.to_thread.run_sync(_master_key_stamp, self._settings)
            if stamp == self._master_key_stamp:
                return FileChange()
            await self._take_over(self._settings)
            return FileChange(applied=[key])

    async def _reread_certificates(self) -> list[str]:
        """Do now what upkeep would do within a minute. Returns the keys whose files were new."""
        if not self._settings.certificate:
            return []
        before = self.certificates.material.trusted
        with contextlib.suppress(AuditUnavailableError):  # They are in use; health says it.
            await self.renew_certificate(force=False)
        after = self.certificates.material.trusted
        keys = ("security.ca_certificate", "security.certificate")
        return [key for key, old, new in zip(keys, before, after, strict=True) if old != new]

    async def _take_over(self, settings: SecuritySettings) -> None:
        """Raises only while the previous master key still is the one in use."""
        options = ModuleOptions.of(settings, self._directory)
        stamp = await trio.to_thread.run_sync(_master_key_stamp, settings)
        await trio.to_thread.run_sync(
            lambda: self.keyring.take_over(settings.master_key, options, settle=False)
        )
        self._settings, self._master_key_stamp = settings, stamp
        _LOG.info("The master key in use is the configured one.")
        with contextlib.suppress(AuditUnavailableError):  # health says it
            await self.record("key.take_over", "keyring")
        with contextlib.suppress(AuditUnavailableError):
            await self._settle()

    async def _settle(self) -> None:
        """After a rotation of the master key, have the old one no longer open the keyring."""
        if not self.keyring.unsettled():
            return
        try:
            settled = await trio.to_thread.run_sync(self.keyring.settle)
        except Exception as exc:
            _LOG.warning(
                "The master key before this one still opens the keyring; it is tried again.",
                extra={"why": str(exc)},
            )
            return
        if settled:
            _LOG.info("The master key before this one no longer opens the keyring.")
            await self.record("key.settle", "keyring")

    async def renew_certificate(self, *, force: bool = True) -> bool:
        """Take a newer certificate into use if there is one to be had; with *force*, issue one.

        New handshakes use it at once, in contexts that were given out before, too.
        """
        material, warnings = await trio.to_thread.run_sync(
            lambda: self.certificates.examine(force=force)
        )
        self._warn(warnings)
        self._set_warning("expiry", self.certificates.expiry_warning)
        if material is None:
            return False
        self.certificates.adopt(material)
        _LOG.info(
            "A new certificate is in use.",
            extra={"serial": material.serial, "names": material.names},
        )
        await self.record("certificate.renew", f"certificate:{material.serial}")
        return True

    async def record(self, action: str, target: str, **details: object) -> None:
        """Note in the audit log what this node has done by itself."""
        await self.audit.append(action, f"node:{self._identity.node_id}", target, details=details)

    def _warn(self, warnings: list[str]) -> None:
        for warning in warnings:
            if warning not in self._warned:
                self._warned.add(warning)
                self._node.warn(warning)

    def _set_warning(self, subject: str, warning: str) -> None:
        """Replace the warning about *subject*; an empty one withdraws it."""
        before, self._standing[subject] = self._standing.get(subject), warning
        if before and before != warning:
            self._warned.discard(before)
            self._node.withdraw_warning(before)
        if warning:
            self._warn([warning])

    async def health_check(self, depth: HealthDepth) -> Health:
        if not self._opened:
            return Health(HealthState.UNKNOWN, "not started")
        self._check_clock()
        if self.audit.failure:
            self._upkeep_wanted.set()
        else:
            self._set_warning("audit", "")
        if invalid := self._invalid_certificate():
            # Not unhealthy: that would have the node restarted, which renews nothing, and end the
            # sessions that still work.
            return Health(HealthState.DEGRADED, invalid)
        if self.audit.failure:
            return Health(
                HealthState.DEGRADED,
                f"the audit log cannot be written: {self.audit.failure}",
                self.audit.status(),
            )
        if self._upkeep_failure:
            return Health(HealthState.DEGRADED, self._upkeep_failure)
        # A step may be the correction, and nothing serves worse for it.
        return Health(HealthState.HEALTHY, self._standing.get("step", ""))

    def statistics(self) -> Mapping[str, Any]:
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
        opened, self._opened = self._opened, False
        if opened:
            # A boot that is stopped at once is recorded before its stop.
            with trio.move_on_after(1.0):
                await self._boot_recorded.wait()
        self._upkeep_scope.cancel()
        # What upkeep is doing in a thread is finished before its files are closed.
        async with self._busy:
            await trio.to_thread.run_sync(self._close, opened)

    def _close(self, opened: bool) -> None:
        try:
            if opened:
                self.audit.flush_denials_blocking()
                self.audit.append_blocking(
                    "node.stop",
                    f"node:{self._identity.node_id}",
                    "node",
                    details={"boot_id": self._node.boot_id},
                )
                if not self._standing.get("step"):  # as in look_after
                    self.clock.advance()
        except (AuditUnavailableError, StorageFailedError) as exc:
            _LOG.error("Cannot keep a record of this stop.", extra={"why": str(exc)})
        finally:
            self.audit.close_blocking()
            self.certificates.close()
            self.keyring.close()


def _master_key_stamp(settings: SecuritySettings) -> documents.Stamp | None:
    """Of the operator's key file. None for ``file:`` alone, which is the node's own to replace."""
    scheme, _, path = settings.master_key.partition(":")
    return documents.stamp(Path(path)) if scheme == "file" and path else None


def _forbid_core_dumps() -> None:
    """A core dump of this process would hold its keys. The soft limit is enough: systemd-coredump
    looks at it as the kernel does."""
    _, hard = resource.getrlimit(resource.RLIMIT_CORE)
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_CORE, (0, hard))


def _sweep(directory: Path) -> None:
    """Remove what a process that was killed in the middle of a durable write has left."""
    horizon = time.time() - _ABANDONED
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.name.startswith(".") and entry.name.endswith(".tmp"):
                # The command line may be writing right now; it takes no hour.
                with contextlib.suppress(OSError):
                    if entry.stat(follow_symlinks=False).st_mtime < horizon:
                        os.unlink(entry.path)


@contextlib.contextmanager
def _x509_imported_meanwhile() -> Iterator[None]:
    """A first boot needs X.509 (30 ms to import) and waits for the disk some ten times before: the
    two go side by side."""

    def load() -> None:
        # The code that needs it reports why it cannot be imported.
        with contextlib.suppress(ImportError):
            import cryptography.x509  # noqa: F401

    thread = threading.Thread(target=load, name="novacron import x509", daemon=True)
    try:
        thread.start()
    except RuntimeError:
        # No more threads for this user: imported where it is needed, a little later.
        yield
        return
    try:
        yield
    finally:
        thread.join()


def _duration(seconds: float) -> str:
    for unit, size in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds:.0f} seconds"

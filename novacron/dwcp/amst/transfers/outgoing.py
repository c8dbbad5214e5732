"""The sending end of a transfer: retries attempts until it succeeds or fails."""

from __future__ import annotations

import contextlib
import itertools
import random

import trio

from novacron.dwcp.amst.transfers.attempt import SendAttempt, open_source_files
from novacron.dwcp.amst.transfers.client import (
    END_TIMEOUT_SECONDS,
    SYNC_TIMEOUT_SECONDS,
    UnknownRequestError,
)
from novacron.dwcp.amst.transfers.context import TransferContext
from novacron.dwcp.amst.transfers.messages import (
    NO_SCHEME,
    AskDedup,
    Begin,
    Begun,
    Dedup,
    End,
    ErrorReport,
    Outcome,
    Pause,
    Skipped,
)
from novacron.dwcp.amst.transfers.options import PRIORITIES
from novacron.dwcp.amst.transfers.outgoing_file import AttemptParams, TransferThrottle
from novacron.dwcp.amst.transfers.sources import source_name
from novacron.dwcp.amst.transfers.store import TransferRecord
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.errors import (
    DeadlineError,
    MessageError,
    PeerUnreachableError,
    TransferUnknownError,
    to_novacron_error,
)
from novacron.dwcp.hde.blocks.core import SCHEME
from novacron.dwcp.link import Link
from novacron.errors import NetworkError, NovaCronError
from novacron.pacing.retry import Backoff


class OutgoingTransfer(Transfer):
    role = "sender"

    def __init__(self, context: TransferContext, record: TransferRecord) -> None:
        super().__init__(context, record)
        self.throttle = TransferThrottle(self)
        self.ending = False
        """The result is final and the receiver is being notified."""
        self._generations = itertools.count(1)
        self._running = trio.CancelScope()
        self._all_sent = record.state == "finishing"
        self._end_previous = record.again and not record.pulled

    async def run(self) -> None:
        """Send the files with retries until done, failed or cancelled, and store the result."""
        error: NovaCronError | None = None
        with self._running, trio.move_on_after(max(0.0, self.seconds_left)) as timed:
            try:
                async with self.context.senders:
                    await self._retry_until_done()
            except Exception as exc:
                error = to_novacron_error(exc, "the transfer")
        if timed.cancelled_caught:
            error = DeadlineError(
                "the transfer missed its deadline",
                why=f"{self.counters.progress().done_bytes} of {self.counters.bytes_total} bytes were transferred",
                remedy="send again with a later deadline to resume the transfer",
            )
        state = "cancelled" if self._running.cancel_called else "failed" if error else "done"
        self.ending = True
        if state == "cancelled":
            await self.save_cancellation()
        if state != "done":
            await self._notify_receiver_best_effort(
                End(self.id, state, ErrorReport.from_error(error) if error else None)
            )
        self.end(state, error)
        await self.save()

    async def _retry_until_done(self) -> None:
        backoff, counters = Backoff(self.context.retry, random.random), self.counters
        interrupted_at: float | None = None
        while True:
            if self.record.paused:
                self.set_state("paused")
                await self.throttle.wait_unpaused()
            before = counters.progress().moved_bytes + counters.files_done
            try:
                if not self._all_sent:
                    await self._run_attempt()
                self._all_sent = True
                await self._report_completion()
                return
            except NovaCronError as exc:
                if not exc.retryable:
                    raise
                now = trio.current_time()
                if counters.progress().moved_bytes + counters.files_done > before:
                    backoff.failures, interrupted_at = 0, None
                if interrupted_at is None:
                    interrupted_at = now
                    self.log.info("transfer interrupted: %s", exc)
                if now - interrupted_at > self.context.settings.retry_for:
                    raise PeerUnreachableError(
                        "the transfer was interrupted for too long",
                        why=str(exc),
                        remedy="send again once the peer is reachable to resume the transfer",
                        key="dwcp.amst.retry_for",
                    ) from exc
                if not self.record.paused:
                    self.set_state("waiting", str(exc))
                await self.save()
                await trio.sleep(backoff.next_delay(now))

    async def _run_attempt(self) -> None:
        self.set_state("connecting")
        try:
            async with open_source_files(self) as sources:
                link = await self._connect_to_receiver()
                await self._announce_to_receiver(link)
                dedup = await self._negotiate_dedup()
                self.attach_link(link)
                self.set_state("paused" if self.record.paused else "moving")
                await self.save()
                chunk_bytes = min(self.record.chunk_bytes, link.max_chunk_bytes)
                params = AttemptParams(link, next(self._generations), chunk_bytes, dedup)
                await SendAttempt(self, self.throttle, params, sources).run()
        finally:
            self.detach_link()

    async def _connect_to_receiver(self) -> Link:
        try:
            return await self.context.links.link_to(self.peer)
        except NetworkError as exc:
            # Retry even if the peer is unknown: after a restart of this node, the peer may dial first.
            raise PeerUnreachableError(
                f"cannot reach node {self.peer}", why=str(exc), remedy=exc.remedy, key=exc.key
            ) from exc

    async def _announce_to_receiver(self, link: Link) -> None:
        options = self.options
        if self._end_previous:
            # A receiver that missed the failure of the previous request would keep its options.
            await self.client.request_raw(End(self.id, "failed", None))
            self._end_previous = False
        begin = Begin(
            self.id,
            link.link_id,
            options.path,
            # A source without a name of its own cannot be renamed, only put into a directory.
            options.into_directory or not source_name(options.paths[0]),
            options.overwrite,
            options.on_change,
            PRIORITIES.index(options.priority),
            self.id if self.record.pulled else None,
        )
        self.destination = (await self.client.request(begin, Begun)).destination or options.path

    async def _negotiate_dedup(self) -> str:
        options, settings = self.options, self.context.blocks.settings
        policy, tenant = options.dedup or settings.dedup, options.tenant or settings.tenant
        # A pulling node cannot override this node's "never".
        usable = self.context.blocks.cut is not None and policy != "never"
        # On one host, copying is faster than hashing unless an old version may exist.
        same_host = self.client.is_same_host() and not options.overwrite
        if not usable or (policy == "auto" and same_host):
            policy = "never"
        if policy == "never" and not self.record.pulled and tenant == settings.tenant:
            return "never"  # the receiver's default
        scheme = SCHEME.number if usable else NO_SCHEME
        try:
            request = AskDedup(self.id, tenant, policy, scheme, settings.dedup_min_bytes)
            response = await self.client.request(request, Dedup)
        except UnknownRequestError:
            return "never"
        if response.scheme not in (NO_SCHEME, scheme):
            raise MessageError("the receiver chose a chunking scheme that was not offered")
        return "never" if response.scheme == NO_SCHEME else response.policy

    async def _report_completion(self) -> None:
        self.set_state("finishing")
        # Save first, so that a crash does not re-offer everything to a finished receiver.
        await self.save()
        if self.counters.files_skipped:
            with contextlib.suppress(UnknownRequestError):
                await self.client.request_raw(
                    Skipped(self.id, self.counters.files_skipped, self.skipped)
                )
        try:
            await self.client.request(
                End(self.id, "done", None), Outcome, timeout_seconds=SYNC_TIMEOUT_SECONDS
            )
        except TransferUnknownError:
            return  # the receiver finished and has since restarted
        except PeerUnreachableError:
            raise  # it may have finished: repeat only this request
        except NovaCronError:
            self._all_sent = False  # it has ended the attempt, and needs the entries again
            raise

    async def _notify_receiver_best_effort(
        self, message: End | Pause, timeout_seconds: float = END_TIMEOUT_SECONDS
    ) -> None:
        with contextlib.suppress(NovaCronError), trio.move_on_after(timeout_seconds):
            await self.client.request_raw(message)

    async def control(self, action: str, limit_bps: int = 0) -> None:
        """Pause, resume, cancel or rate-limit the outgoing transfer."""
        if action == "limit":
            self.options = self.options._replace(limit_bps=limit_bps)
            self.throttle.distribute_limit()
            await self.save()
        elif action == "cancel":
            await self._cancel()
        elif not self.ended and (paused := action == "pause") != self.record.paused:
            self.record = self.record._replace(paused=paused)
            self.throttle.pause(paused)
            self.set_state("paused" if paused else "waiting" if self.link is None else "moving")
            await self.save()
            if self.link is not None:
                await self._notify_receiver_best_effort(
                    Pause(self.id, self.record.paused), timeout_seconds=5
                )

    async def _cancel(self) -> None:
        if self.state == "failed":
            # Let the receiver remove the partial files that it kept for a retry.
            await self._notify_receiver_best_effort(End(self.id, "cancelled", None))
        elif not self.ended:
            self._running.cancel()
            await self.ended_event.wait()
            # Once acknowledged, the cancellation must survive a crash.
            await self.save()

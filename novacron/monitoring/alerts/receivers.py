"""Alert receivers: a webhook, a mail server and Alertmanagers."""

from __future__ import annotations

import hashlib
import html
import json
import logging
import math
import smtplib
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from email.message import EmailMessage
from email.utils import formatdate, make_msgid, parseaddr
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import trio

from novacron import observe
from novacron.component import JsonObject
from novacron.config.schema import MailSettings, MonitoringSettings
from novacron.errors import NovaCronError
from novacron.log.formatters import timestamp
from novacron.log.redaction import mask
from novacron.monitoring import delivery
from novacron.monitoring.alerts.core import SEVERITIES, Alert
from novacron.monitoring.alerts.notifiers import Share
from novacron.monitoring.alerts.promql import Labels
from novacron.monitoring.alerts.state_file import ReceiverState
from novacron.pacing import clock
from novacron.parsing.address import split_address

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.alerts")

MAX_UNSENT = 1000  # changes queued for an unavailable receiver; older ones are dropped
RESEND_SECONDS = 60.0
MIN_LINGER_SECONDS = 30.0
"""The alerts of one fault end one by one. One that is left waits two intervals, and at least this
long, before it counts as having outlasted its cause."""
ALERTMANAGER_PATH = "/api/v2/alerts"

Kind = Literal["webhook", "mail", "alertmanager"]
Destination = tuple[str, ...]
"""Where a message ends up, however a receiver spells it. It may hold secrets."""

_deliveries = observe.Counter(
    "novacron_alert_deliveries_total",
    "Messages about alerts, by kind of receiver and outcome: sent, failed.",
    ("receiver", "outcome"),
)


class AlertReceiver(ABC):
    """A destination for alerts. Undelivered alerts are retried with the next update."""

    kind: Kind
    name = ""  # only a receiver of the cluster has one
    groups_alerts = False  # whether it gets all alerts of a fault, because it groups them itself

    def __init__(self, settings: MonitoringSettings, node: str, target: str, url: str = "") -> None:
        # Key in the state file; a digest, since a URL may be a secret.
        self.id = f"{self.kind}-{hashlib.sha256((url or target).encode()).hexdigest()[:16]}"
        self._settings = settings
        self._node = node
        self._target = target
        self._repeat_seconds = settings.alerts.repeat
        self._min_rank = SEVERITIES.index(settings.alerts.min_severity)
        self._unsent: dict[Labels, Alert] = {}
        self._withheld: dict[
            Labels, float
        ] = {}  # until when on Trio's clock, once its cause is gone
        self._linger_seconds = max(MIN_LINGER_SECONDS, 2 * settings.alerts.interval)
        self._below: Mapping[Labels, Sequence[str]] = {}
        self._remind_at = -math.inf
        self._notified_at: float | None = None
        self._sent_at: float | None = None
        self._failure = ""

    def view(self) -> responses.AlertReceiver:
        """Return the receiver's target, last delivery time and error, for the API."""
        view: responses.AlertReceiver = {
            "kind": self.kind,
            "target": self._target,
            "sent_at": self._sent_at,
            "error": self._failure,
        }
        if self.name:
            view["name"] = self.name
        return view

    @abstractmethod
    def destinations(self) -> set[Destination]:
        """Return where it delivers. With references it blocks, and raises as a delivery does."""

    def leave_out(self, served: Collection[Destination]) -> bool:
        """Skip the destinations that other receivers have; return whether it has anything to do."""
        return not self.destinations().issubset(served)

    def persistent_state(self) -> ReceiverState:
        """Return the receiver's unsent alerts and last notification time, for saving."""
        return ReceiverState(list(self._unsent.values()), self._notified_at, [*self._withheld])

    def restore(self, state: ReceiverState) -> None:
        """Continue from the *state* of the node's previous run."""
        self._enqueue(state.unsent)
        self._withheld = dict.fromkeys(state.withheld, math.inf)
        self._notified_at = state.notified_at
        if state.notified_at is not None:
            elapsed = max(0.0, clock.wall() - state.notified_at)
            self._remind_at = trio.current_time() + self._repeat_seconds - elapsed

    @property
    def is_failing(self) -> bool:
        return bool(self._failure)

    def has_sent(self, alert: Alert) -> bool:
        """Return whether the receiver has been notified that *alert* fires."""
        is_waiting = alert.key in self._unsent or alert.key in self._withheld
        is_due = alert.state == "firing" and alert.rank >= self._min_rank
        return is_due and not is_waiting and self._notified_at is not None

    def queue(self, changed: Sequence[Alert], firing: Mapping[Labels, Alert], share: Share) -> None:
        """Queue *changed* alerts for the next :meth:`update`, but not those that another stands for.

        An alert that was sent or tried is followed to its end. Of a withheld one, the receiver
        hears only if it outlasts its cause.
        """
        now, self._below = trio.current_time(), share.below
        news = {alert.key for alert in changed} | self._withheld.keys()
        for key in firing.keys() & share.withheld:
            if key in news or (self._notified_at is None and key not in self._unsent):
                self._withheld[key] = math.inf
        for key in self._withheld.keys() - share.withheld:
            self._withheld[key] = min(self._withheld[key], now + self._linger_seconds)
        self._enqueue([alert for alert in changed if alert.key not in self._withheld])
        waiting = {key: until for key, until in self._withheld.items() if key in firing}
        self._enqueue([firing[key] for key, until in waiting.items() if until <= now])
        self._withheld = {key: until for key, until in waiting.items() if until > now}

    def _enqueue(self, changed: Sequence[Alert]) -> None:
        self._unsent |= {alert.key: alert for alert in changed if alert.rank >= self._min_rank}
        self._unsent = dict(list(self._unsent.items())[-MAX_UNSENT:])

    async def update(self, firing: Mapping[Labels, Alert]) -> None:
        """Send the queued and *firing* alerts if anything changed or a reminder is due."""
        changed = dict(self._unsent)
        severe_enough = {
            key: self._with_consequences(one)
            for key, one in firing.items()
            if one.rank >= self._min_rank and key not in self._withheld
        }
        alerts = list((changed | severe_enough).values())
        due = changed or trio.current_time() >= self._remind_at
        if alerts and due and await self.send(alerts):
            self._unsent = {k: one for k, one in self._unsent.items() if changed.get(k) is not one}
            self._remind_at, self._notified_at = (
                trio.current_time() + self._repeat_seconds,
                clock.wall(),
            )

    def _with_consequences(self, alert: Alert) -> Alert:
        if not (below := self._below.get(alert.key)):
            return alert
        return alert._replace(annotations=alert.annotations | {"consequences": "\n".join(below)})

    async def test(self, alert: Alert) -> None:
        """Send a test *alert* now. A failure is retried, so that the error can clear."""
        if not await self.send([alert]):
            self._unsent[alert.key] = alert

    async def send(self, alerts: Sequence[Alert]) -> bool:
        """Send alerts and return whether the receiver accepted them."""
        try:
            await self._deliver_alerts(alerts)
        except NovaCronError as exc:
            failure = mask(str(exc))  # It may quote a server that repeats what it was sent.
            if failure != self._failure:
                log.warning(
                    "cannot deliver alerts%s: %s", self.name and f" to {self.name}", failure
                )
            self._failure = failure
        else:
            self._sent_at, self._failure = clock.wall(), ""
        _deliveries.inc(self.kind, "failed" if self._failure else "sent")
        return not self._failure

    @abstractmethod
    async def probe(self) -> None:
        """Go as far as possible without sending an alert. Raises as a delivery does."""

    @abstractmethod
    async def _deliver_alerts(self, alerts: Sequence[Alert]) -> None: ...

    def _alert_to_json(self, alert: Alert, ends_at: str) -> JsonObject:
        return {
            # A rule may have aggregated the instance label away, but alerts are per node.
            "labels": {"instance": self._node} | alert.labels,
            "annotations": alert.annotations,
            "startsAt": timestamp(alert.since),
            "endsAt": ends_at if alert.resolved_at is None else timestamp(alert.resolved_at),
        }


class HttpReceiver(AlertReceiver):
    """A receiver that posts to one endpoint."""

    def __init__(
        self, settings: MonitoringSettings, node: str, endpoint: delivery.Endpoint
    ) -> None:
        super().__init__(settings, node, endpoint.name, endpoint.url)
        self._endpoint = endpoint

    def destinations(self) -> set[Destination]:
        return {(self.kind, *self._endpoint.destination())}

    async def probe(self) -> None:
        await self._endpoint.probe()


class Webhook(HttpReceiver):
    """Posts Alertmanager's webhook format, plus a ``text`` field for chat services."""

    kind = "webhook"

    async def _deliver_alerts(self, alerts: Sequence[Alert]) -> None:
        records: list[dict[str, Any]] = []
        for alert in alerts:
            record = self._alert_to_json(alert, "0001-01-01T00:00:00Z")
            digest = hashlib.sha256(json.dumps(record["labels"], sort_keys=True).encode())
            more = {"status": alert.state, "fingerprint": digest.hexdigest()[:16]}
            records.append(record | more | {"generatorURL": ""})

        def entries_shared_by_all_alerts(field: str) -> dict[str, str]:
            """Return the labels or annotations that all alerts in the message have in common."""
            return dict(set.intersection(*(set(one[field].items()) for one in records)))

        message = {
            "version": "4",
            "receiver": "novacron",
            "status": "firing" if any(one.state == "firing" for one in alerts) else "resolved",
            "groupKey": self._node,
            "groupLabels": {"instance": self._node},
            "commonLabels": entries_shared_by_all_alerts("labels"),
            "commonAnnotations": entries_shared_by_all_alerts("annotations"),
            "externalURL": "",
            "truncatedAlerts": 0,
            "alerts": records,
            "text": html.escape(
                "\n".join(map(_format_alert_with_consequences, alerts)), quote=False
            ),
        }
        await self._endpoint.post(json.dumps(message).encode(), "application/json")


class Alertmanager(HttpReceiver):
    """Sends all severities to an Alertmanager, and repeats them so that they do not expire."""

    kind = "alertmanager"
    groups_alerts = True

    def __init__(
        self, settings: MonitoringSettings, node: str, endpoint: delivery.Endpoint
    ) -> None:
        super().__init__(settings, node, endpoint)
        self._repeat_seconds, self._min_rank = RESEND_SECONDS, 0

    def persistent_state(self) -> ReceiverState:
        """Return the unsent alerts for saving, without the last notification time."""
        # It drops duplicates itself, and saving the time would cost a write each minute.
        return super().persistent_state()._replace(notified_at=None)

    async def _deliver_alerts(self, alerts: Sequence[Alert]) -> None:
        until = timestamp(clock.wall() + 4 * max(RESEND_SECONDS, self._settings.alerts.interval))
        body = json.dumps([self._alert_to_json(alert, until) for alert in alerts])
        await self._endpoint.post(body.encode(), "application/json")


class MailReceiver(AlertReceiver):
    """Sends mail as *mail* says, but for the password, which *read_password* returns in a thread."""

    kind = "mail"

    def __init__(
        self,
        settings: MonitoringSettings,
        node: str,
        mail: MailSettings,
        read_password: Callable[[], str],
        ca_pem: str = "",
    ) -> None:
        super().__init__(settings, node, ", ".join(mail.to))
        self._mail = mail
        self._read_password = read_password
        self._ca_pem = ca_pem
        self._recipients = list(mail.to)

    def destinations(self) -> set[Destination]:
        return set(map(self._destination_of, self._mail.to))

    def leave_out(self, served: Collection[Destination]) -> bool:
        self._recipients = [to for to in self._mail.to if self._destination_of(to) not in served]
        return bool(self._recipients)

    def _destination_of(self, recipient: str) -> Destination:
        return self.kind, str(self._mail.server).lower(), parseaddr(recipient)[1].lower()

    def _configuration_key(self, field: str) -> str:
        return "" if self.name else f"monitoring.alerts.mail.{field}"

    async def probe(self) -> None:
        await self._deliver_alerts(())

    async def _deliver_alerts(self, alerts: Sequence[Alert]) -> None:
        server, key = self._mail.server, self._configuration_key("server")
        send = partial(trio.to_thread.run_sync, self._send_mail, alerts, abandon_on_cancel=True)
        await delivery.deliver(send, str(server), key)

    def _compose_alert_email(self, alerts: Sequence[Alert]) -> EmailMessage:
        mail, message = self._mail, EmailMessage()
        more = f" (and {len(alerts) - 1} more)" if alerts[1:] else ""
        message["Subject"] = _format_alert_headline(alerts[0])[:200] + more
        message["From"] = mail.sender or f"novacron@{self._node}"
        message["To"] = ", ".join(self._recipients)
        message["Date"] = formatdate()
        message["Message-ID"] = make_msgid(domain=self._node)
        message["Auto-Submitted"] = "auto-generated"
        lines = []
        for alert in alerts:
            facts = {**alert.annotations, "since": timestamp(alert.since), **alert.labels}
            facts.pop("summary", None)
            facts.pop("consequences", None)
            lines += [
                _format_alert_with_consequences(alert),
                *(f"  {name}: {text}" for name, text in facts.items()),
                "",
            ]
        message.set_content("\n".join(lines), cte="quoted-printable")
        return message

    def _send_mail(self, alerts: Sequence[Alert]) -> None:
        mail, ca_file = self._mail, self._settings.ca_certificate
        host, port = split_address(str(mail.server))
        tls = None if mail.tls == "off" else delivery.tls_context(ca_file, self._ca_pem)
        connect = partial(smtplib.SMTP_SSL, context=tls) if mail.tls == "implicit" else smtplib.SMTP
        try:
            with connect(host, port, self._node, timeout=delivery.TIMEOUT_SECONDS) as smtp:
                if mail.tls == "starttls":
                    smtp.starttls(context=tls)
                if mail.user:
                    smtp.login(mail.user, self._read_password())
                if not alerts:
                    return
                # Not a failure: a retry would send the other recipients duplicates.
                for address in smtp.send_message(self._compose_alert_email(alerts)):
                    log.warning("mail server %s rejected recipient %s", mail.server, address)
        except smtplib.SMTPAuthenticationError as exc:
            raise self._delivery_error(
                "the server rejected the user or password", "password"
            ) from exc
        except smtplib.SMTPRecipientsRefused as exc:
            raise self._delivery_error(
                f"the server rejected {', '.join(exc.recipients)}", "to"
            ) from exc
        except smtplib.SMTPNotSupportedError as exc:
            raise self._delivery_error(str(exc).rstrip("."), "tls") from exc

    def _delivery_error(self, why: str, key: str) -> NovaCronError:
        what = f"cannot send to {self._mail.server}"
        return delivery.DeliveryError(what, why=why, key=self._configuration_key(key))


def configured_alert_receivers(settings: MonitoringSettings, node: str) -> list[AlertReceiver]:
    alerts = settings.alerts
    endpoint = partial(_make_alert_http_endpoint, settings)
    found: list[AlertReceiver] = [
        Alertmanager(settings, node, endpoint(url, "alertmanagers", ALERTMANAGER_PATH))
        for url in alerts.alertmanagers
    ]
    if alerts.webhook:
        found.append(Webhook(settings, node, endpoint(alerts.webhook, "webhook")))
    if alerts.mail.to:
        key = "monitoring.alerts.mail.password"
        read_password = partial(delivery.read_secret_line, alerts.mail.password or "", key)
        found.append(MailReceiver(settings, node, alerts.mail, read_password))
    return found


def _make_alert_http_endpoint(
    settings: MonitoringSettings, url: str, key: str, path: str = ""
) -> delivery.Endpoint:
    login = getattr(settings.alerts, f"{key}_authorization")
    return delivery.Endpoint(
        url, f"monitoring.alerts.{key}", login, settings.ca_certificate, path, proxy=settings.proxy
    )


def _format_alert_with_consequences(alert: Alert) -> str:
    below = alert.annotations.get("consequences", "").splitlines()
    return "\n  - ".join([_format_alert_headline(alert), *below])


def _format_alert_headline(alert: Alert) -> str:
    return " ".join(f"[{alert.state.upper()}] {alert.name}: {alert.summary}".split())

from __future__ import annotations

import email
import email.policy
import ssl
from pathlib import Path

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from bench.processes import free_port
from bench.servers.tls import Tls
from novacron.config.schema import MonitoringSettings
from novacron.monitoring.alerts.core import Alert
from novacron.monitoring.alerts.notifiers import Share
from novacron.monitoring.alerts.receivers import AlertReceiver, configured_alert_receivers
from tests.integration.commands import run_here
from tests.integration.node_process import DEADLINE
from tests.monitoring.servers import Inbox
from tests.security.issuing import write_private

SUMMARY = "<b>é</b>\r\nBcc: other@example.org"
DOWN = Alert({"alertname": "Down", "severity": "critical"}, {"summary": SUMMARY}, "firing", 1e9)
NOTE = DOWN._replace(labels={"alertname": "Note", "severity": "info"})


def receiver(authority: Tls | None = None, **alerts: object) -> AlertReceiver:
    trusted = str(authority.ca_certificate) if authority else None
    [found] = configured_alert_receivers(
        MonitoringSettings(ca_certificate=trusted, alerts=alerts), "node-a"
    )
    return found


def serving(authority: Tls) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(authority.certificate, authority.private_key)
    return context


async def test_a_webhook_gets_changes_once_reminders_and_what_it_has_missed(mock_clock) -> None:
    with Inbox() as inbox:
        webhook = receiver(webhook=f"{inbox.url}/hook")
        firing = {DOWN.key: DOWN, NOTE.key: NOTE}
        for alert in (DOWN, NOTE):
            webhook.queue([alert], firing, Share())
            await webhook.update(firing)
        [message] = inbox.messages
        assert [alert["annotations"]["summary"] for alert in message["alerts"]] == [SUMMARY]
        assert message["text"].startswith("[FIRING] Down: &lt;b&gt;é")
        mock_clock.jump(4 * 3600)
        await webhook.update(firing)
        inbox.status = 503
        webhook.queue([DOWN._replace(state="resolved", resolved_at=2e9)], {}, Share())
        await webhook.update({})
        assert "503 Service Unavailable" in webhook.view()["error"]
        assert "/hook" not in str(webhook.view())
        inbox.status = 200
        await webhook.update({})
        await webhook.update({})
    assert [message["status"] for message in inbox.messages] == ["firing", "firing", "resolved"]


async def test_the_error_of_a_failed_test_ends_when_the_receiver_is_back() -> None:
    with Inbox() as inbox:
        webhook = receiver(webhook=f"{inbox.url}/hook")
        inbox.status = 503
        await webhook.test(DOWN)
        assert webhook.view()["error"]
        inbox.status = 200
        await webhook.update({})
        await webhook.update({})
    assert not webhook.view()["error"]
    assert len(inbox.messages) == 1


async def test_a_replaced_ca_file_counts_from_the_next_delivery(tmp_path: Path) -> None:
    old, new, inbox = Tls(tmp_path / "old"), Tls(tmp_path), Inbox()
    inbox.socket = serving(new).wrap_socket(inbox.socket, server_side=True)
    with inbox:
        webhook = receiver(old, webhook=f"{inbox.url.replace('http', 'https')}/hook")
        assert not await webhook.send([DOWN])
        new.ca_certificate.replace(old.ca_certificate)
        assert await webhook.send([DOWN])


async def test_secrets_come_from_files_and_go_to_a_trusted_server_alone(tmp_path: Path) -> None:
    authority, inbox = Tls(tmp_path), Inbox()
    inbox.socket = serving(authority).wrap_socket(inbox.socket, server_side=True)
    write_private(
        tmp_path / "url", f"{inbox.url.replace('http', 'https')}/hook\r\n".encode("utf-16")
    )
    write_private(tmp_path / "token", b"token-of-the-hook\n")
    keys = {"webhook": f"file:{tmp_path}/url", "webhook_authorization": f"file:{tmp_path}/token"}
    with inbox:
        wary = receiver(**keys)
        assert not await wary.send([DOWN])
        assert "monitoring.ca_certificate" in wary.view()["error"]
        assert await receiver(authority, **keys).send([DOWN])
    assert inbox.authorization == "Bearer token-of-the-hook"


class Mailbox(list):
    async def handle_DATA(self, server, session, envelope) -> str:
        self.append(envelope)
        return "250 OK"


@pytest.mark.parametrize(
    ("tls", "option"), [("starttls", "tls_context"), ("implicit", "ssl_context")]
)
async def test_mail_is_sent_after_a_login_and_text_stays_text(
    tmp_path: Path, tls: str, option: str
) -> None:
    authority, mailbox, port = Tls(tmp_path), Mailbox(), free_port()
    server = Controller(
        mailbox,
        "127.0.0.1",
        port,
        server_hostname="localhost",
        ready_timeout=DEADLINE,
        auth_require_tls=tls == "starttls",
        authenticator=lambda *given: AuthResult(
            success=given[-1].password == b"mail-password", handled=False
        ),
        **{option: serving(authority)},
    )
    keys = {"server": f"127.0.0.1:{port}", "tls": tls, "to": ("ops@example.org",), "user": "u"}
    mail = receiver(authority, mail=keys | {"password": f"file:{tmp_path}/password"})
    server.start()
    try:
        write_private(tmp_path / "password", b"outdated-password")
        assert not await mail.send([DOWN])
        assert "[monitoring.alerts.mail.password]" in mail.view()["error"]
        assert "rejected" in mail.view()["error"]
        (tmp_path / "password").write_text("mail-password\n")
        assert await mail.send([DOWN])
    finally:
        server.stop()
    [envelope] = mailbox
    assert envelope.rcpt_tos == ["ops@example.org"]
    message = email.message_from_bytes(envelope.content, policy=email.policy.default)
    assert message["Subject"] == "[FIRING] Down: <b>é</b> Bcc: other@example.org"
    assert "severity: critical" in message.get_content()


@pytest.mark.parametrize(
    ("setting", "said"),
    [
        ("tracing.endpoint=collector:4318", "http://"),
        ("alerts.webhook=chat/hook", "http://"),
        ("alerts.alertmanagers=manager:9093", "http(s)://"),
        ("alerts.mail.server=mail:25", "monitoring.alerts.mail.to"),
        ("alerts.mail.sender=me", "email address"),
    ],
)
def test_a_receiver_that_cannot_work_is_refused_in_the_configuration(
    setting: str, said: str
) -> None:
    done = run_here("config", "check", "--set", f"monitoring.{setting}")
    assert done.status
    assert said in done.out + done.err

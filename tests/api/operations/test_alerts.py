"""The cluster's alert receivers, on real nodes that deliver to servers on loopback."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from bench.processes import free_port
from bench.servers.tls import Tls
from novacron.cluster.state import backup_file
from novacron.cluster.state.component import StateComponent
from novacron.cluster.state.sealing.service import ClusterSecrets
from novacron.monitoring import Monitoring
from novacron.monitoring.alerts import receiver_store, receivers, rules
from novacron.monitoring.alerts.records import RECEIVERS
from novacron.network import Network
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.security import Role
from tests.api.calling import calling, on_record
from tests.api.nodes import Node, running
from tests.cluster.state.sealing.site import Member, members
from tests.integration.commands import Done, run_here
from tests.monitoring.servers import Inbox
from tests.monitoring.test_alert_state import write_rules
from tests.monitoring.test_receivers import Mailbox, serving
from tests.security.issuing import write_private
from tests.waiting import DEADLINE, until

PATH_SECRET, TOKEN, PASSWORD = "T0secret-of-the-chat", "token-of-the-chat", "password-of-the-mail"
RECEIVERS_PATH = "/alerts/receivers"
RARELY = {"monitoring.alerts.interval": 120}
"""Longer than a test waits, so that only a change of the receivers leads to a delivery."""


@pytest.fixture(autouse=True)
def apart_from_other_tests(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The shipped rules see this process's metrics, and fire for another test's failures."""
    monkeypatch.setattr(receivers._deliveries, "values", {})
    monkeypatch.setattr(rules, "SHIPPED", Path(write_rules(tmp_path / "shipped.yaml")))


def firing(root: Path, name: str) -> dict[str, Any]:
    """The settings of a node on which the alert *name* always fires."""
    rule = {"alert": name, "expr": "up == 1", "labels": {"severity": "critical"}}
    return RARELY | {"monitoring.alerts.rule_files": [write_rules(root / "rules.yaml", rule)]}


def heard(inbox: Inbox) -> list[str]:
    alerts = [alert for message in inbox.messages for alert in message["alerts"]]
    return sorted(
        f"{one['labels']['instance']} {one['labels']['alertname']} {one['status']}"
        for one in alerts
    )


def webhook(inbox: Inbox, name: str = "chat", **more: str) -> dict[str, str]:
    return {"name": name, "kind": "webhook", "url": f"{inbox.url}/hook/{PATH_SECRET}", **more}


async def command(node: Node, line: str) -> Done:
    at = ("--data-dir", str(node.directory.root), "--address", node.real.url)
    return await trio.to_thread.run_sync(run_here, *line.split(), *at)


async def add(node: Node, receiver: dict[str, Any]) -> Any:
    async with node.client() as client:
        return await client.post(RECEIVERS_PATH, json=receiver)


async def send_test_alert(node: Node) -> dict[str, str]:
    """Return the error of each receiver, by its name or else its kind."""
    async with node.client() as client:
        tested = (await client.post("/alerts/test")).json()["receivers"]
    return {one.get("name", one["kind"]): one["error"] for one in tested}


@contextmanager
def mail_server(authority: Tls, password: str = PASSWORD) -> Iterator[tuple[str, Mailbox]]:
    mailbox, port = Mailbox(), free_port()
    server = Controller(
        mailbox,
        "127.0.0.1",
        port,
        server_hostname="localhost",
        ready_timeout=DEADLINE,
        tls_context=serving(authority),
        authenticator=lambda *given: AuthResult(
            success=given[-1].password == password.encode(), handled=False
        ),
    )
    server.start()
    try:
        yield f"127.0.0.1:{port}", mailbox
    finally:
        server.stop()


async def test_commands_add_each_kind_and_no_output_or_file_has_its_secrets(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority, chat = Tls(tmp_path), Inbox()
    chat.socket = serving(authority).wrap_socket(chat.socket, server_side=True)
    url = webhook(chat)["url"].replace("http", "https")
    for name, text in {"url": url, "token": TOKEN, "password": PASSWORD}.items():
        (tmp_path / name).write_text(f"{text}\n")
    ca = f"--server-ca-file {authority.ca_certificate}"
    with chat, Inbox() as manager, mail_server(authority) as (server, mailbox):
        async with members(tmp_path, ["a"], RARELY) as [member]:
            node, printed = Node(member.real), []
            for line in (
                f"receiver add Chat webhook --url-file {tmp_path}/url --authorization-file {tmp_path}/token {ca}",
                f"receiver add central alertmanager --url {manager.url}",
                f"receiver add ops mail --server {server} --to ops@example.org --user u --password-file {tmp_path}/password {ca}",
                "test",
                "receiver list --json",
                "receiver list",
            ):
                done = await command(node, f"alerts {line}")
                assert done.status == 0, done
                printed.append(done.out)
            assert heard(chat) == ["a NovaCronTest firing"]
            assert chat.authorization == f"Bearer {TOKEN}"
            assert [one["labels"]["alertname"] for one in manager.managed] == ["NovaCronTest"]
            assert [one.rcpt_tos for one in mailbox] == [["ops@example.org"]]
            assert [row.split() for row in printed[-1].splitlines()[1:]] == [
                ["central", "alertmanager", f"127.0.0.1:{manager.server_port}", "-"],
                ["chat", "webhook", f"127.0.0.1:{chat.server_port}", "-"],
                ["ops", "mail", server, "ops@example.org"],
            ]

            chat.status = 401
            failed = await command(node, "alerts test")
            listed = await command(node, "alerts list")
            assert failed.status == 1
            assert "webhook chat: cannot send to" in listed.out
            assert "[monitoring." not in listed.out
            assert (await command(node, "alerts receiver remove chat")).out == "removed chat\n"
            assert await send_test_alert(node) == {"central": "", "ops": ""}

            backup = await command(node, f"cluster backup {tmp_path}/cluster.backup")
            assert backup.status == 0, backup
            saved = backup_file.decode((tmp_path / "cluster.backup").read_bytes())
            assert not [key for key in saved.records if key.startswith(RECEIVERS.prefix)]
            audited = json.dumps(on_record(node, "alert.receiver.add"))
            assert all(f'"name": "{name}"' in audited for name in ("chat", "central", "ops"))
            await member.stop()
    own_log = [one.getMessage() for one in caplog.records if one.name.startswith("novacron")]
    shown = "".join([*printed, failed.out, failed.err, listed.out, *own_log])
    assert not [secret for secret in (PATH_SECRET, TOKEN, PASSWORD) if secret in shown]
    assert member.files_with(PATH_SECRET, TOKEN, PASSWORD) == set()


async def test_a_destination_of_several_receivers_gets_one_message(tmp_path: Path) -> None:
    with Inbox() as chat, mail_server(Tls(tmp_path)) as (server, mailbox):
        url_file = write_private(tmp_path / "url", webhook(chat)["url"].encode())
        settings = RARELY | {
            "monitoring.alerts.webhook": f"file:{url_file}",
            "monitoring.alerts.alertmanagers": [chat.url],
            "monitoring.alerts.mail.server": server,
            "monitoring.alerts.mail.tls": "off",
            "monitoring.alerts.mail.to": ["ops@example.org"],
        }
        to = ["Operators <OPS@example.org>", "ada@example.org"]
        async with running(tmp_path / "node", settings) as node:
            for receiver in (
                webhook(chat),
                webhook(chat, "twin"),
                {"name": "central", "kind": "alertmanager", "url": f"{chat.url}/api/v2/alerts/"},
                {"name": "ops", "kind": "mail", "server": server, "tls": "off", "to": to},
            ):
                assert (await add(node, receiver)).status_code == 201
            errors = await send_test_alert(node)
            assert errors == dict.fromkeys(("alertmanager", "webhook", "mail", "ops"), "")
            assert len(chat.messages) == len(chat.managed) == 1
            recipients = sorted(one.rcpt_tos for one in mailbox)
            assert recipients == [["ada@example.org"], ["ops@example.org"]]

            url_file.unlink()
            errors = await send_test_alert(node)
            assert errors["webhook"]
            assert (errors["chat"], len(chat.messages)) == ("", 2)


async def test_a_secret_that_looks_like_a_reference_is_sent_as_it_is(
    node: Node, tmp_path: Path
) -> None:
    reference = f"file:{write_private(tmp_path / 'own', b'a-secret-of-the-node')}"
    authority = Tls(tmp_path)
    with Inbox() as chat, mail_server(authority, reference) as (server, mailbox):
        mail = {"name": "ops", "kind": "mail", "server": server, "to": ["ops@example.org"]}
        ca = authority.ca_certificate.read_text()
        await add(node, mail | {"user": "u", "password": reference, "server_ca": ca})
        await add(node, webhook(chat, authorization=reference))
        assert await send_test_alert(node) == {"chat": "", "ops": ""}
    assert chat.authorization == f"Bearer {reference}"
    assert len(mailbox) == 1


async def test_a_receiver_that_cannot_work_is_refused_without_quoting_it(node: Node) -> None:
    hook = {"name": "a", "kind": "webhook", "url": "http://127.0.0.1:1/"}
    mail = {"name": "a", "kind": "mail", "server": "127.0.0.1:1", "to": ["ops@example.org"]}
    for receiver, why in (
        (hook | {"url": ""}, "URL is missing"),
        (hook | {"url": f"file:/{TOKEN}"}, "http://"),
        (hook | {"url": f"http://u:{TOKEN}@127.0.0.1/"}, "without user and password"),
        (hook | {"url": f"http://127.0.0.1:{TOKEN}/"}, "port"),
        (hook | {"url": f"http://127.0.0.1/{TOKEN * 200}"}, "at most 2048"),
        (hook | {"url": f"http://hooks.invalid\u200e/{TOKEN}"}, "no valid DNS name"),
        (hook | {"url": f"http://bücher..invalid/{TOKEN}"}, "no valid DNS name"),
        (hook | {"authorization": f"{TOKEN}\r\nHost: x"}, "one line"),
        (hook | {"password": TOKEN}, "does not apply"),
        (hook | {"server_ca": TOKEN}, "PEM"),
        (hook | {"server_ca": "é"}, "PEM"),
        (hook | {"token": TOKEN}, "unknown field"),
        (mail | {"server": "127.0.0.1"}, "host:port"),
        (mail | {"to": []}, "no recipient"),
        (mail | {"to": ["a@example.org\nBcc: b@example.org"]}, "email address"),
        (mail | {"password": TOKEN}, "together"),
        (mail | {"user": "u", "password": TOKEN, "tls": "off"}, "unencrypted"),
    ):
        response = await add(node, receiver)
        assert (response.status_code, why in response.text) == (422, True), response.text
        assert TOKEN not in response.text
    for option in ("--url", "--url-file"):
        line = f"alerts receiver add a webhook {option} http://127.0.0.1:1/{TOKEN}"
        done = await command(node, line)
        assert (done.status, "--url-file" in done.err, TOKEN in done.err) == (1, True, False)
    async with node.client() as client:
        missing = await client.delete(f"{RECEIVERS_PATH}/a")
    assert missing.json()["code"] == "monitoring.receiver_not_found"
    assert await node.get(RECEIVERS_PATH) == {"receivers": []}
    assert node.real[StateComponent].started_service is None


async def test_only_administrators_change_receivers_and_only_up_to_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receiver_store, "MAX_RECEIVERS", 1)
    chat = {"name": "chat", "kind": "webhook", "url": "http://127.0.0.1:1/"}
    async with running(tmp_path / "node", {"monitoring.alerts.enabled": False}) as node:
        assert [(await add(node, chat)).status_code for _ in range(2)] == [201, 201]
        refused = await add(node, chat | {"name": "other"})
        assert refused.json()["code"] == "monitoring.too_many_receivers"
        async with node.client(await node.token(Role.OPERATOR)) as operator:
            assert (await operator.post(RECEIVERS_PATH, json=chat)).status_code == 403
            assert (await operator.delete(f"{RECEIVERS_PATH}/chat")).status_code == 403
            assert len((await operator.get(RECEIVERS_PATH)).json()["receivers"]) == 1
        async with calling(node, Role.ADMIN) as without_tls:
            response = await without_tls.post(f"/api/v1{RECEIVERS_PATH}", json=chat)
        assert response.json()["code"] == "api.clear_text"


async def test_no_receiver_is_stored_while_a_node_cannot_open_secrets(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def awaits_a_node(secrets: ClusterSecrets) -> bool:
        secrets.awaited_nodes = ["old"]
        return False

    monkeypatch.setattr(ClusterSecrets, "can_seal", awaits_a_node)
    response = await add(node, {"name": "a", "kind": "webhook", "url": "http://127.0.0.1:1/"})
    assert response.json()["code"] == "state.secret_unavailable"
    assert await node.get(RECEIVERS_PATH) == {"receivers": []}


async def test_a_receiver_without_its_key_fails_alone_and_works_once_the_key_is_back(
    tmp_path: Path,
) -> None:
    with Inbox() as own, Inbox() as chat:
        settings = RARELY | {"monitoring.alerts.webhook": f"{own.url}/hook"}
        async with running(tmp_path / "node", settings) as node:
            await add(node, webhook(chat))
            keys = (await node.real[StateComponent].secrets()).keys
            held, keys.held = keys.held, {}
            errors = await send_test_alert(node)
            assert (errors["webhook"], "lacks the cluster key" in errors["chat"]) == ("", True)
            keys.held = held
            assert await send_test_alert(node) == {"webhook": "", "chat": ""}
            assert "one NovaCronTest firing" in heard(chat)


async def wait_notified(member: Member) -> None:
    """Wait until the node has heard that its receivers took the alerts, or a stop repeats them."""
    alerting = await member.real[Monitoring].alerting()
    await until(lambda: all(one.view()["sent_at"] for one in alerting._receivers))


@pytest.mark.parametrize("is_large", [False, True], ids=["small", "large"])
async def test_two_nodes_deliver_at_once_after_a_join_a_change_and_a_restart_without_quorum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_large: bool
) -> None:
    monkeypatch.setattr(Network, "is_large", lambda self: is_large)
    settings = firing(tmp_path, "Early") | {"dwcp.ass.voters": 1}
    with Inbox() as first, Inbox() as second:
        async with members(tmp_path, ["a", "b"], settings) as (a, b):
            await a.call("POST", RECEIVERS_PATH, **webhook(first))
            await until(lambda: heard(first) == ["a Early firing"])
            await b.join(a)
            await until(lambda: heard(first) == ["a Early firing", "b Early firing"])

            await b.call("POST", RECEIVERS_PATH, **webhook(second))
            await until(lambda: heard(second) == ["a Early firing", "b Early firing"])
            listed = (await a.call("GET", "/cluster/alerts"))["receivers"]
            assert [(one["node"], one["name"]) for one in listed] == [
                ("a", "chat"),
                ("b", "chat"),
            ]

            await wait_notified(b)
            await a.stop()
            second.messages.clear()
            assert await send_test_alert(Node(b.real)) == {"chat": ""}
            await b.stop()
            b.settings |= firing(tmp_path, "Late")
            await b.start()
            expected = ["b Early resolved", "b Late firing", "b NovaCronTest firing"]
            await until(lambda: heard(second) == expected)
            assert not (await b.state.collections()).synchronized.is_set()
            assert len((await b.call("GET", RECEIVERS_PATH))["receivers"]) == 1
            assert len(heard(first)) == 2
    assert a.files_with(PATH_SECRET) == b.files_with(PATH_SECRET) == set()


async def test_a_restart_repeats_nothing_and_keeps_what_changes_before_the_records_are_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_start, run = trio.Event(), StateComponent._run_state_service

    async def start_late(state: StateComponent) -> None:
        await may_start.wait()
        await run(state)

    with Inbox() as chat:
        async with members(tmp_path, ["a"], firing(tmp_path, "Early")) as [a]:
            await a.call("POST", RECEIVERS_PATH, **webhook(chat))
            await until(lambda: chat.messages)
            await wait_notified(a)
            await a.stop()
            await a.start()
            [receiver] = (await a.call("GET", "/alerts"))["receivers"]
            alerting = await a.real[Monitoring].alerting()
            await alerting._send_alerts_to_receiver(*alerting._receivers)
            assert (receiver["name"], heard(chat)) == ("chat", ["a Early firing"])

            await a.stop()
            monkeypatch.setattr(StateComponent, "_run_state_service", start_late)
            monkeypatch.setattr(
                "novacron.monitoring.alerts.cluster_receivers.LOCAL_READ_SECONDS", 0.0
            )
            a.settings |= firing(tmp_path, "Late")
            await a.start()
            alerting = await a.real[Monitoring].alerting()
            await until(lambda: any(one.persistent_state().unsent for one in alerting._receivers))
            [receiver] = (await a.call("GET", "/alerts"))["receivers"]
            assert "cluster state has not started" in receiver["error"]
            may_start.set()
            expected = ["a Early firing", "a Early resolved", "a Late firing"]
            await until(lambda: heard(chat) == expected)


async def test_a_node_without_the_records_says_so_and_keeps_its_queues(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(ClusterRecords, "is_complete", False)
        async with node.client() as client:
            assert "cluster state has not started" in (await client.post("/alerts/test")).text
    with Inbox() as chat:
        await add(node, webhook(chat))
        assert await send_test_alert(node) == {"chat": ""}
        monkeypatch.setattr(ClusterRecords, "is_complete", False)
        monkeypatch.setattr(ClusterRecords, "view", lambda self, collection: {})
        assert await send_test_alert(node) == {"chat": ""}

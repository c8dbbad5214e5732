"""Logins and scripts against Debian's sshd."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import psutil
import pytest
import trio

from bench.lab.netns import run
from novacron.vm.errors import VmInvalidError
from novacron.vm.sources import keys, shell
from novacron.vm.sources.errors import SourceError, SourceLoginError, SourceUnreachableError
from novacron.vm.sources.shell import command, open_shell
from tests.vm.sources.contract import HOSTILE
from tests.vm.sources.lab import PASSWORD, SourceHost

pytestmark = [pytest.mark.slow, pytest.mark.root("runs sshd in namespaces")]
WHAT = "cannot test"


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with SourceHost(tmp_path_factory.mktemp("source")) as host:
        yield host


@pytest.fixture
def configure(host):
    yield host.configure_sshd
    host.configure_sshd()


async def log_in(host, **changes) -> str:
    async with open_shell(host.address().model_copy(update=changes)) as connection:
        return await connection.output("id -un", what=WHAT)


async def test_the_host_key_is_pinned_by_its_fingerprint_or_in_full(host):
    where = host.link.host, host.link.port
    shown = run(["ssh-keygen", "-lf", str(host.folder / "host_ecdsa.pub")])
    assert keys.fingerprint(host.host_key) == shown.split()[1]
    for given in (shown, f"\ufeff[{where[0]}]:{where[1]} {host.host_key} root@old\r\n"):
        assert await keys.pin_host_key(*where, given) == host.host_key
    with pytest.raises(SourceLoginError, match="does not have the given"):
        await keys.pin_host_key(*where, keys.public_key(keys.generate_key()))
    with pytest.raises(VmInvalidError):
        await keys.pin_host_key(*where, "MD5:16:27:ac:a5")


@pytest.mark.parametrize("kind", ["ecdsa", "ed25519"])
async def test_another_host_key_is_refused(host, tmp_path, kind):
    run(["ssh-keygen", "-qt", kind, "-N", "", "-f", str(tmp_path / "other")])
    with pytest.raises(SourceLoginError, match="its SSH host key is SHA256:"):
        await log_in(host, host_key=(tmp_path / "other.pub").read_text())


async def test_a_banner_does_not_hide_why_a_login_fails(host, configure, tmp_path):
    (tmp_path / "banner").write_text("Host key verification failed.\n")
    configure(Banner=tmp_path / "banner")
    with pytest.raises(SourceLoginError, match=r"refuses the SSH key.*/root/\.ssh/authorized_keys"):
        await log_in(host, private_key=keys.generate_key())
    with pytest.raises(SourceLoginError, match="refuses the password"):
        await log_in(host, private_key="", password="wrong")


async def test_a_server_without_a_common_cipher_is_explained(host, configure):
    configure(Ciphers="aes128-cbc")
    with pytest.raises(SourceLoginError, match="no SSH algorithm"):
        await log_in(host)


async def test_a_login_without_a_shell_is_explained(host, configure):
    configure(ForceCommand="/usr/sbin/nologin")
    with pytest.raises(SourceError, match=r"starts no shell.*not available"):
        await log_in(host)


async def test_a_closed_port_is_unreachable(host):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        with pytest.raises(SourceUnreachableError, match="refused"):
            await log_in(host, port=port)
        with pytest.raises(SourceUnreachableError):
            await keys.scan_host_keys("127.0.0.1", port)


async def test_secrets_are_in_no_argument_variable_or_file(host, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setenv("SSH_AUTH_SOCK", str(tmp_path / "agent"))
    unknown = keys.generate_key()
    address = host.address().model_copy(update={"private_key": unknown, "password": PASSWORD})
    async with open_shell(address) as connection:
        assert await connection.output("id -un", what=WHAT) == "root\n"
        [ssh] = (one for one in psutil.Process().children() if one.name() == "ssh")
        shown = " ".join([*ssh.cmdline(), *ssh.environ().values(), repr(address)])
        assert not any(one in shown for one in (PASSWORD, unknown.splitlines()[2], "/agent"))
        assert [one.name for one in tmp_path.glob("*/*")] == ["control"]
    assert not ssh.is_running()
    assert os.listdir(tmp_path) == []


async def test_scripts_get_any_text_and_no_noise_from_the_profile(host):
    profile = host.home / ".bashrc"
    profile.write_text("printf 'Last login'; echo 'no locale' >&2; trap 'echo bye' EXIT\n")
    scripts = [command("printf", "%s", text) for text in HOSTILE] + ["echo oh >&2; exit 255"]
    try:
        async with open_shell(host.address()) as connection:
            *printed, failed = await connection.run_each(scripts, what=WHAT)
            data = bytes(range(1, 256)) * 2000
            echoed = await connection.run("cat", what=WHAT, input=data)
            with pytest.raises(SourceError):
                await connection.run("cat", what=WHAT, input="a\0b")
    finally:
        profile.unlink()
    assert printed == [(0, text.encode(), "") for text in HOSTILE]
    assert failed == (255, b"", "oh\n")
    assert echoed.output == data


async def test_many_commands_share_one_login(host):
    log = Path(host.folder / "log")
    before = log.read_text().count("Accepted")
    outputs = []

    async def echo(number):
        outputs.append(await connection.output(f"sleep 0.2; echo {number}", what=WHAT))

    async with open_shell(host.address()) as connection, trio.open_nursery() as nursery:
        for number in range(15):
            nursery.start_soon(echo, number)
    assert sorted(map(int, outputs)) == [*range(15)]
    assert log.read_text().count("Accepted") == before + 1


async def test_responses_are_limited_in_size_and_time(host):
    async with open_shell(host.address()) as connection:
        with pytest.raises(SourceError, match="longer than"):
            await connection.run("yes", what=WHAT)
        with pytest.raises(SourceUnreachableError, match="did not respond"):
            await connection.run("sleep 30", what=WHAT, seconds=0.2)
        loud = await connection.run("yes | head -c 2000000 >&2; echo ok", what=WHAT)
        assert loud.text == "ok\n"
        assert len(loud.errors) <= 4 * shell.MAX_NOISE_BYTES


async def test_a_lost_connection_is_not_made_anew(host):
    async with open_shell(host.address()) as connection:
        host.link.reset()
        with pytest.raises(SourceUnreachableError, match="lost the connection"):
            await connection.run("true", what=WHAT)

"""The commands of people, against a real node and a real provider."""

from __future__ import annotations

import io
import json
import re
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from novacron.cli import main
from novacron.cli.people import login
from tests.api.logins.people import PASSWORD, totp
from tests.api.logins.people import cheap_hashes as cheap_hashes
from tests.api.nodes import running
from tests.identity_provider import CLIENT_ID, CLIENT_SECRET, identity_provider


@pytest.mark.slow
async def test_people_are_added_and_log_in_and_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("NOVACRON_CONTEXT")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))

    async def run(line: str, *typed: str, fails: int = 0) -> str:
        """What the command prints, with the *typed* lines as Windows would write them."""
        monkeypatch.setattr("sys.stdin", io.StringIO("\ufeff" + "\r\n".join([*typed, ""])))
        status = await trio.to_thread.run_sync(partial(main, line.split()))
        shown = capsys.readouterr()
        assert status == fails, shown.err
        return shown.err if fails else shown.out

    async with running(tmp_path / "node") as node:
        local, url = f"--data-dir {tmp_path / 'node'}", node.real.url
        assert "no local users" in await run(f"login {url}", fails=1)
        assert "too short" in await run(f"user add ada {local}", "short", fails=1)
        added = await run(f"user add ada --role Admin {local}", PASSWORD)
        [seed] = re.findall(r"app: (\w+)", added)
        recovery = re.findall(r"^  (\w{4}-\S+)$", added, re.MULTILINE)
        assert len(recovery) == 10

        assert "wrong user name or password" in await run(f"login {url}", "ada", "x", fails=1)
        assert "logged in as ada" in await run(f"login {url}", "ada", PASSWORD, totp(seed))
        secret = tmp_path / "config/novacron/logins/127.0.0.1.token"
        assert secret.stat().st_mode & 0o777 == 0o600
        assert re.search(r"user: +ada\nroles: +admin", await run("whoami"))
        await run("user password", PASSWORD, f"new {PASSWORD}", recovery[0])
        await run("logout")
        assert not secret.exists()
        assert "not logged in" in await run("vm list", fails=1)
        await run("login --user ada --recovery", f"new {PASSWORD}", recovery[1])
        await run("user totp --off", f"new {PASSWORD}", recovery[2])
        await run(f"login {url}/ --user ada", f"new {PASSWORD}")
        names = [one["name"] for one in json.loads(await run("context list --json"))["contexts"]]
        assert names == ["local", "127.0.0.1"]
        first, _ = json.loads(await run("logins --json"))["logins"]
        assert "of ada" in await run(f"logins revoke {first['id']}")

        await run("project create shop")
        assert "without a role" in await run("user add bob --no-totp", PASSWORD)
        assert "operator in shop" in await run("project grant shop bob --role operator")
        assert re.search(r"bob +local +operator in shop +no", await run("user"))
        assert "otpauth://" in await run("user reset bob --totp")
        assert "none" in await run("project revoke shop bob")
        assert "disabled" in await run("user edit bob --disable")
        assert "viewer" in await run("user edit bob --enable --role viewer")
        await run("user remove bob")

        # Through a proxy, loopback is another host's.
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.delenv(name, raising=False)
        assert "not be encrypted" in await run(f"login {url} --proxy {url}", fails=1)

        with identity_provider(tmp_path / "provider", [f"{url}/"]) as provider:
            provider.set_person("u1", preferred_username="grace", groups=["platform"])
            options = f"--client-id {CLIENT_ID} --provider-ca {provider.ca_file}"
            await run(f"provider set {provider.issuer} {options}", CLIENT_SECRET)
            assert provider.issuer in await run("provider")
            await run("group map platform --role operator --project shop")
            assert re.search("platform +operator in shop", await run("group"))
            waits = []

            def confirm_during_second_wait(seconds: float) -> None:
                waits.append(seconds)
                if len(waits) == 2:
                    provider.sign_in(re.findall(r"https://\S+", capsys.readouterr().err)[0], "u1")

            clock = SimpleNamespace(monotonic=lambda: len(waits), sleep=confirm_during_second_wait)
            monkeypatch.setattr(login, "time", clock)
            assert "logged in as grace" in await run(f"login {url} --context work")
        assert waits == [5, 5]
        assert "operator in shop" in await run("whoami")
        assert "platform" in await run("user show grace --context 127.0.0.1")
        await run("group unmap platform --context 127.0.0.1")
        assert "no longer has a role" in await run("vm list", fails=1)

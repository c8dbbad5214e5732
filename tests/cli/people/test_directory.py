"""``novacron directory`` against a real node and a mock of the directory."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest

from tests.api.logins.directory.mock import mock_directory
from tests.api.logins.people import Visitor
from tests.cli.people.console import console_of

PASSWORD = " pässword with spaces "


@pytest.mark.slow
async def test_an_administrator_sets_tests_edits_and_removes_the_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async with (
        console_of(tmp_path, monkeypatch, capsys) as console,
        mock_directory(tmp_path / "mock") as mock,
    ):
        run, pem = console.run, mock.tls.ca_certificate.read_text()
        ca, password = tmp_path / "ca.cer", tmp_path / "password.txt"
        password.write_text(f"{PASSWORD}\r\n", encoding="utf-16")
        line = f"directory set {mock.url} --bind-user cn=svc --password-file {password}"
        assert "--directory-ca" in await run(line, fails=1)
        for content in (
            ssl.PEM_cert_to_DER_cert(pem),
            pem.replace("\n", "\r").encode(),
            pem.replace("\n", "\r\n").encode("utf-16"),
        ):
            ca.write_bytes(content)
            assert "set the directory mock.test" in await run(f"{line} --directory-ca {ca}")
        assert set(mock.binds) == {("cn=svc", PASSWORD)}

        assert "ada has no access" in await run("directory test ada", fails=1)
        await run("group map staff --role admin")
        assert "roles:      admin" in await run("directory test ada")
        await run("directory edit --password --label Office --recheck 30s", "another")
        assert mock.binds[-1] == ("cn=svc", "another")
        shown = await run("directory")
        assert "Office" in shown
        assert "every 30 s" in shown

        await Visitor(console.node).log_in("ada")
        assert "ada   directory  admin" in await run("user list")
        assert "lock out every administrator: ada" in await run("directory remove", fails=1)
        await run("directory remove --yes")
        assert "has no directory" in await run("directory", fails=1)

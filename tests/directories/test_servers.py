"""Both directories do what the tests of logins ask of them, as OpenLDAP's own client sees it."""

from __future__ import annotations

import subprocess

import pytest

from tests.directories.samba import REALM, Samba
from tests.directories.server import INSIDE, PASSWORD, Directory, as_if_installed
from tests.directories.slapd import Slapd

pytestmark = pytest.mark.slow


def binds(server: Directory, name: str, *way: str, password: str = PASSWORD) -> bool:
    user = f"{name}@{REALM}" if isinstance(server, Samba) else f"uid={name},ou=people,{server.base}"
    search = "ldapsearch", "-xD", user, "-w", password, "-sbase", "-b", server.base, "dn"
    argv = "env", f"LDAPTLS_CACERT={INSIDE}/tls/ca.pem", *search, *(way or ("-H", server.ldaps_url))
    command = as_if_installed(server.packages, server.folder, *argv)
    return subprocess.run(command, capture_output=True).returncode == 0


@pytest.mark.parametrize("kind", [Samba, Slapd])
def test_a_person_is_added_renamed_disabled_and_removed(kind: type[Directory], tmp_path) -> None:
    with kind.running(tmp_path) as server:
        server.add_group("staff")
        server.add_group("web (Zürich)", groups=["staff"])
        server.add_user("ada", groups=["web (Zürich)"])
        assert server.dns["web (Zürich)"].encode() in server.read(server.dns["staff"], "member")
        assert binds(server, "ada")
        assert binds(server, "ada", "-ZZH", server.starttls_url)
        assert not binds(server, "ada", "-H", server.starttls_url)
        assert not binds(server, "ada", password="wrong")

        if kind is Samba:
            server.add_group("primary")
        server.set_primary_group("ada", "primary")
        assert server.read(server.dns["primary"], "member") == []

        server.rename("ada", "lovelace")
        server.stop()
        assert not binds(server, "lovelace")
        server.start()
        assert (binds(server, "ada"), binds(server, "lovelace")) == (False, True)

        server.disable("lovelace")
        assert not binds(server, "lovelace")
        server.enable("lovelace")
        server.set_password("lovelace", "Another-horse-8")
        assert binds(server, "lovelace", password="Another-horse-8")
        server.remove("lovelace")
        assert not binds(server, "lovelace", password="Another-horse-8")

"""The operator's web server with an apt repository, and a cluster that was installed from it."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from guest.build import APPEND, build
from tests.host import guests, manual
from tests.host.builds import run
from tests.host.hosts import Host, Site, wait_for

RELEASE = "3012f1f5"
NAME, ADDRESS = "apt.example.org", "198.51.100.80"
GUIDE = {
    heading: commands
    for page in ("apt-repository", "upgrade", "debian-upgrade")
    for heading, commands in manual.sections(page=f"docs/guide/{page}.md").items()
}
VMS = ("db", "mail", "web")


def follow(host: Host, heading: str) -> str:
    """Run a section of the guide, and return what its last command printed."""
    return [host.run(line) for line in GUIDE[heading]][-1]


class AptServer:
    """Create it before the hosts, which must know its name."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._root, keyring = site.directory / "www", site.directory / "gnupg"
        self._root.mkdir()
        keyring.mkdir(mode=0o700)
        (keyring / "gpg.conf").write_text(
            "batch\npinentry-mode loopback\npassphrase-file /dev/null\n"
        )
        self._with_keyring = ("env", f"GNUPGHOME={keyring}")
        site.cleanup.callback(run, *self._with_keyring, "gpgconf", "--kill", "all")
        create_key, self._make = GUIDE["Build the repository"]
        run(*self._with_keyring, "sh", "-c", create_key)
        namespace = site.add_server(NAME, ADDRESS)
        server = namespace.spawn(
            [sys.executable, "-m", "http.server", "80"], cwd=self._root, stderr=subprocess.DEVNULL
        )
        site.cleanup.callback(server.wait)
        site.cleanup.callback(server.kill)
        wait_for(lambda: namespace.run(["ss", "-Hltn"]), "the web server")
        self.mirror_debian(site.suite, None)

    def publish(self, *packages: Path) -> None:
        variables = f"REPOSITORY={self._root}/novacron PACKAGES='{' '.join(map(str, packages))}'"
        run(*self._with_keyring, "sh", "-c", f"{self._make} {variables}", cwd=manual.CHECKOUT)

    def mirror_debian(self, suite: str, packages: Path | None) -> None:
        """Serve *packages* in place of Debian's own archive."""
        index = self._root / f"debian/dists/{suite}/main/binary-amd64/Packages"
        index.parent.mkdir(parents=True)
        listed = (packages / "Packages").read_text() if packages else ""
        index.write_text(re.sub(r"(?m)^Filename: \./", f"Filename: {suite}/", listed))
        if packages:
            (self._root / "debian" / suite).symlink_to(packages)

    def install(self, host: Host) -> None:
        # etcd is in apt's cache, which is of use only with the lists of Debian's own archive.
        host.follow("Install etcd")
        mirror = f"deb [trusted=yes] http://{NAME}/debian {self._site.suite} main\n"
        host.path("/etc/apt/sources.list").write_text(mirror)
        host.put(self._root / "novacron/novacron.asc", "novacron.asc")
        follow(host, "Install from the repository")


class Cluster:
    """Three hosts with a VM each: one fails over by the shared pool, one by a replica."""

    def __init__(self, site: Site, server: AptServer) -> None:
        self._site = site
        self.hosts = first, second, third = [site.add_host() for _ in VMS]
        with ThreadPoolExecutor() as pool:
            list(pool.map(server.install, self.hosts))
        site.form_cluster()
        guests.put_counter_image(first, "counter.qcow2")
        first.novacron("image import counter.qcow2 --pool team")
        protected = "--image counter --memory 64M --on-node-loss restart"
        first.novacron(f"vm create db {protected} --pool team --on {first.name}")
        for file, name in zip(build(print), ("kernel", "initrd"), strict=True):
            first.put(file, "upload")
            first.novacron(f"image import upload --kind boot --name {name}")
        linux = f"--kernel kernel --initrd initrd --append {shlex.quote(APPEND)} --memory 192M"
        replicated = "--replicate 30s --on-node-loss restart"
        first.novacron(f"vm create mail {linux} --disk 16M {replicated} --on {second.name}")
        first.novacron(f"vm create web {linux} --disk 16M --on {third.name}")
        self._booted = self._boot_ids()
        self.wait_until_protected()
        self.processes = self.qemu_pids()

    def _boot_ids(self) -> list[str]:
        return [guests.boot_id(self.hosts[0], vm) for vm in ("mail", "web")]

    def qemu_pids(self) -> list[set[str]]:
        return [host.qemu_pids() for host in self.hosts]

    def wait_until_protected(self) -> None:
        def is_protected(name: str) -> bool:
            vm = self.hosts[0].json(f"vm show {name}")
            assert not vm.get("taken_from")
            return not vm["exposed"] and not (vm["replica"] or {}).get("why")

        self._site.wait_for_voters()
        for vm in VMS:
            wait_for(lambda vm=vm: self.hosts[0].state(vm) == "running", f"{vm} to run")
            wait_for(lambda vm=vm: is_protected(vm), f"{vm} to be protected")

    def check_no_guest_stopped(self) -> None:
        self.wait_until_protected()
        guests.wait_for_counting(self.hosts[0], "db")
        assert self._boot_ids() == self._booted

"""Makes two paired sites by using the release: ``python -m tests.compat.sites.make``.

Run it in a checkout of the release. It writes ``data/sites/<release>.tar.gz``, and beside it
``<release>.json`` with what every later release must find there.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path

from novacron.orchestration.vms.metrics.archive import ArchiveFiles
from novacron.orchestration.vms.metrics.history import HOST_SUBJECT, UsageSampleHistory
from novacron.units import GIB, MIB
from tests.compat.enclosure import ROOT, run_enclosed
from tests.compat.sites import provider
from tests.compat.sites.pair import (
    FILLING_BYTES,
    NAMES,
    PASSWORD,
    PROTECTED,
    TOTP_SECRET,
    copy_this_boot,
    log_in_through_provider,
    send,
)
from tests.compat.stored_data import STORED_SITES, expectations, pack, release_name, run_on
from tests.compat.stored_nodes import Known, StoredNode, killed_at_the_end
from tests.compat.vms.cluster import run_task
from tests.compat.vms.guest import build_image
from tests.compat.vms.make import CENTURY_DAYS, SMALL, drop_logs, prolong_certificates
from tests.waiting import wait_until

DAY = 86400
LONGEST_HISTORY_SECONDS = 3650 * DAY


def configure(node: StoredNode) -> None:
    first = 7400 + 10 * NAMES.index(node.name)
    sections = {
        "system": {"data_dir": str(node.data), "name": node.name},
        "resources": {"enforce": "warn"},
        "security": {"certificate_days": 825, "ca_days": CENTURY_DAYS, "key_rotation_days": 3650},
        "api": {"tls": "on", "port": first},
        "network": {"port": first + 1},
        "monitoring": {"port": first + 2},
        "dwcp": {"amst": {"port": first + 3}},
        "sites": {"port": first + 5},
        "vm": {"accelerator": "tcg", "reserved_memory_bytes": 0, "reserved_disk_bytes": 0},
    }
    node.configuration.write_text(json.dumps(sections, indent=1) + "\n")
    node.run("pki", "init", "--name", node.name)


def make_projects(main: StoredNode) -> None:
    """Each has a VM called web, and `shop` has room for one more vCPU."""
    image = build_image(ROOT / "guest.raw")
    with image.open("r+b") as disk:
        disk.seek(MIB - FILLING_BYTES)
        disk.write(random.Random(0).randbytes(FILLING_BYTES))
    main.run("image", "import", str(image), "--kind=disk")
    quota = {"vms": 3, "cpus": 2, "memory_bytes": GIB, "disk_bytes": GIB}
    send(main, "POST projects", name="shop", description="The shop", images=["guest"], **quota)
    send(main, "POST projects", name="blog", images=["guest"], allows=["ports"], vms=1)
    main.run("vm", "create", PROTECTED, *SMALL, "--cpus=1")
    main.run("vm", "create", "blog_web", *SMALL, "--cpus=1", "--no-start")


def make_people(main: StoredNode) -> Known:
    """Returns the bearer secrets of their logins and tokens, and two recovery codes."""
    admin = send(
        main, "POST users", name="admin", role="admin", password=PASSWORD, totp_secret=TOTP_SECRET
    )
    for name, role in (("seller", "operator"), ("reader", "viewer"), ("former", "operator")):
        send(main, "POST users", name=name, password=PASSWORD)
        send(main, f"POST users/{name}/grants", project="shop", role=role)
    client = {"client_id": provider.CLIENT_ID, "client_secret": provider.CLIENT_SECRET}
    send(main, "POST provider", issuer=provider.ISSUER, label="Example ID", **client)
    send(main, "POST groups/map", group="platform", role="operator", project="blog")

    def log_in(user: str, **more: str) -> Known:
        login: Known = send(main, "POST login/password", user=user, password=PASSWORD, **more)
        return login

    spent, unspent, *_ = admin["recovery_codes"]
    logins = {name: log_in(name) for name in ("seller", "reader", "former")} | {
        "admin": log_in("admin", code=spent),
        "visitor": log_in_through_provider(main)[1],
        "revoked": log_in("seller"),
    }
    send(main, f"DELETE logins/{logins['revoked']['login']['id']}")
    send(main, "PATCH users/former", disabled=True)
    token = main.run("token", "create", "deploy", "--role=operator", "--project=shop", "--cluster")
    return {
        "secrets": {name: one["token"] for name, one in logins.items()} | {"token": token},
        "recovery codes": {"spent": spent, "unspent": unspent},
    }


def pair(main: StoredNode, dr: StoredNode) -> None:
    send(dr, "POST projects", name="shop", vms=1)
    grants = {"storage_bytes": GIB, "projects": ["shop"], "may_start": True}
    invitation = send(
        dr,
        "POST sites",
        name=main.name,
        advertise=["127.0.0.1:7415"],
        min_history_seconds=LONGEST_HISTORY_SECONDS,
        **grants,
    )
    send(main, "POST site-joins", name=dr.name, token=invitation["token"], **grants)


def back_up(main: StoredNode) -> None:
    password = ROOT / "safe.password"
    password.write_text(f"{PASSWORD}\n")
    main.run("backup", "target", "add", "safe", str(ROOT / "safe"), f"--password-file={password}")
    main.run("backup", "create", PROTECTED, "--to", "safe")


def save_usage(node: StoredNode, subjects: list[str]) -> list[int]:
    """Days cannot be waited for. So the release writes the files of a stopped node that archived one
    day, sampled the next, and has been off since. Returns when these two days began."""
    today = int(time.time()) // DAY * DAY
    days = [today - 3 * DAY, today - 2 * DAY]
    history, archives = UsageSampleHistory(), ArchiveFiles(node.data / "vm" / "usage-archive")
    for subject in subjects:
        (archives.directory / subject).unlink(missing_ok=True)
        history.add_sample(subject, "cpu_percent", 10, days[0])
        archives.update(subject, history.rows(subject, "day"))
        os.utime(archives.directory / subject, (days[0], days[0]))
        history.add_sample(subject, "cpu_percent", 30, days[1] + DAY // 2)
    (node.data / "vm" / "usage").write_bytes(history.dump())
    return days


def is_idle(node: StoredNode) -> bool:
    return all(one["finished_at"] for one in node.ask("tasks")["tasks"])


def make() -> Known:
    """Use the release below ROOT. The protected VM is backed up in its first boot, and copied in its
    first and second. Its QEMU ends with the enclosure, as in a power cut."""
    with provider.identity_provider(), killed_at_the_end(*NAMES) as (main, dr):
        for node in (main, dr):
            configure(node)
        main.start(module="tests.compat.sites.long_logins")
        dr.start()
        make_projects(main)
        made = make_people(main)
        pair(main, dr)
        made["first round"] = copy_this_boot(main, dr)
        back_up(main)
        run_task(main, "POST", f"vms/{PROTECTED}/stop", {"force": True})
        run_task(main, "POST", f"vms/{PROTECTED}/start", {})
        made["last round"] = copy_this_boot(main, dr)
        made["subjects"] = [HOST_SUBJECT, main.ask(f"vms/{PROTECTED}")["id"]]
        wait_until(lambda: is_idle(main), every=0.2)
    made["days"] = save_usage(main, made["subjects"])
    for node in (main, dr):
        prolong_certificates(node)
    return made


def main() -> None:
    archive = STORED_SITES / f"{release_name()}.tar.gz"
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        made = json.loads(run_enclosed(directory, "tests.compat.sites.make", "--make"))
        drop_logs(directory)
        # With the cache, a restore might not need all of the target.
        shutil.rmtree(directory / "main" / "vm" / "restic-cache")
        pack(archive, directory, [*NAMES, *(f"{name}.json" for name in NAMES), "safe"])
    expected = expectations(archive)
    expected.write_text(json.dumps({"made": made}))
    known = run_on(archive, "tests.compat.sites.look")["kept"]
    expected.write_text(json.dumps({"made": made, "known": known}, indent=1) + "\n")


if __name__ == "__main__":
    if sys.argv[1:] == ["--make"]:
        print(json.dumps(make()))
    else:
        main()

"""What making and opening the stored sites share."""

from __future__ import annotations

import base64
import time
from typing import Any

from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.twofactor.totp import TOTP

from novacron.units import KIB
from tests.compat.stored_nodes import Known, StoredNode
from tests.compat.vms.cluster import running
from tests.compat.vms.guest import next_report
from tests.waiting import wait_until

NAMES = ("main", "dr")
"""Each is a site of one node. The first has the people and VMs, and the second the copies."""

PROTECTED = "shop_web"
FILLING_BYTES = 256 * KIB
"""The random data on its disk, which a round that sends everything again cannot compress."""

PASSWORD = "opens nothing else"
TOTP_SECRET = "JBSWY3DPEHPK3PXP" * 2


def send(node: StoredNode, route: str, /, **body: Any) -> Any:
    """The answer to a call that has to succeed."""
    method, path = route.split()
    status, answer = node.call(method, path, body or None)
    assert status < 300, (route, answer)
    return answer


def totp_code() -> str:
    """The next code, which is accepted already and for longest."""
    generator = TOTP(base64.b32decode(TOTP_SECRET), 6, SHA1(), 30)
    return generator.generate(int(time.time()) + 30).decode()


def log_in_through_provider(node: StoredNode) -> tuple[int, Any]:
    status, begun = node.call("POST", "login/device", {})
    if status >= 300:
        return status, begun
    proof = {name: begun[name] for name in ("device_code", "verifier")}
    return node.call("POST", "login/device/finish", proof)


def rounds(dr: StoredNode) -> list[Known]:
    status, answer = dr.call("GET", f"site-copies/{PROTECTED}/rounds")
    found: list[Known] = answer["rounds"] if status == 200 else []
    return found


def copy_this_boot(main: StoredNode, dr: StoredNode) -> Known:
    """Has the protected VM copied after its guest has counted its boot, and returns that round."""
    next_report(running(main, PROTECTED))
    booted_at = time.time()
    protection = {"site": dr.name, "vms": [PROTECTED]}
    send(main, "POST site-protections", **protection, every_seconds=3)
    later = wait_until(
        lambda: [one for one in rounds(dr) if one["taken_at"] > booted_at], "a round", every=0.2
    )
    send(main, "POST site-protections", **protection, every_seconds=3600)
    return later[0]

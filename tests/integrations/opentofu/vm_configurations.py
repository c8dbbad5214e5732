"""Draws one configuration of a stopped VM after another, with what its node must then report."""

from __future__ import annotations

import json
from random import Random
from typing import Any

MIB = 2**20
IMPATIENT = {"state": "running", "shutdown_timeout": "1s", "force_stop": True}
"""For a VM without an OS, which never shuts down."""
NETWORKS = "back", "front", "user"
# By attribute: the field of the view, and pairs of spellings and their value. None omits it.
SETTINGS: dict[str, tuple[str, list[tuple[list[Any], Any]]]] = {
    "cpus": ("cpus", [([None, 1], 1), ([2], 2), ([3], 3)]),
    "memory": (
        "memory_bytes",
        [([None, "1G", "1024"], 1024 * MIB), (["512M", "0.5g", "512 MiB"], 512 * MIB)],
    ),
    "tags": ("tags", [([None, []], []), ([["Prod", "eu"], ["eu", "prod"]], ["eu", "prod"])]),
    "description": ("description", [([None, ""], ""), (['Grüße "1"\n'], 'Grüße "1"\n')]),
    "restart": ("restart", [([None, "On-Failure"], "on-failure"), (["no"], "no")]),
    "autostart": ("autostart", [([None], "last"), (["never"], "never")]),
    "balancing": ("balancing", [([None, "Allow"], "allow"), (["exempt"], "exempt")]),
    "numa": ("numa", [([None, "Auto"], "auto"), (["off"], "off")]),
    "cpu_shares": ("cpu_shares", [([None, 100], 100), ([50], 50)]),
    "freeze_backups": ("freeze_backups", [([None, True], True), ([False], False)]),
    "freeze_sites": ("freeze_sites", [([True], True), ([False], False)]),
    "clock": ("clock", [([None], "auto"), (["utc", "UTC"], "utc")]),
    "ready": ("ready", [([None], "started"), (["TCP:22"], "tcp:22")]),
    "network_rate": ("network_bps", [([None, "0"], 0), (["8Mbit", "1M"], 8_000_000)]),
    "display": ("display", [(["none"], "none"), (["vnc"], "vnc")]),
    "firmware": ("firmware", [(["bios"], "bios"), (["UEFI"], "uefi")]),
    "chipset": ("chipset", [(["i440fx"], "i440fx"), (["q35"], "q35")]),
    "boot_order": ("boot_order", [([None], []), ([["ROOT"]], ["root"])]),
    "near": ("near", [([None], []), ([["peer"], ["Default_Peer"]], ["peer"])]),
    "uuid": (
        "uuid",
        [
            ([""], ""),
            (["0A0B0C0D-0000-4000-8000-000000000001"], "0a0b0c0d-0000-4000-8000-000000000001"),
        ],
    ),
}
RULES = {
    ("allow", "in", "tcp:22", None): ["allow tcp:22", "Allow 22/TCP from any"],
    ("deny", "out", "udp:5-9", "10.9.0.0/16"): ["deny udp:5-9 to 10.9.8.7/16"],
    ("allow", "in", "icmp", "peer"): ["allow ping from Peer", "allow icmp from vm:peer"],
    ("allow", "out", "any", "network:back"): ["allow all to net:back"],
    ("deny", "in", "tcp", "fd00::1"): ["deny tcp from FD00:0::1/128"],
}


def block(kind: str, attributes: dict[str, Any], *inner: str) -> str:
    given = [f"{key} = {json.dumps(one)}" for key, one in attributes.items() if one is not None]
    return "\n".join([f"{kind} {{", *given, *inner, "}\n"])


def vm(label: str, *blocks: str, **attributes: Any) -> str:
    """Return a resource, by default that of a small, stopped VM."""
    usual = {"name": label, "image": "base", "memory": "64M", "state": "stopped"}
    return block(f'resource "novacron_vm" "{label}"', usual | attributes, *blocks)


def disk(name: str, size: str | None = None, **others: Any) -> str:
    return block("disk", {"name": name, "size": size, **others})


def nic(network: str, **others: Any) -> str:
    return block("nic", {"network": network, **others})


def firewall(*rules: str) -> str:
    return block("firewall", {"rules": rules})


def reported(view: dict[str, Any], firewall: dict[str, Any]) -> dict[str, Any]:
    """Return what a node says of a VM, in the form of :attr:`Drawing.expected`."""
    rules = [
        tuple(rule[key] for key in ("action", "direction", "traffic", "peer"))
        for rule in firewall["rules"]
    ]
    return {
        **{field: view[field] for field, _ in SETTINGS.values()},
        **{field: view[field] for field in ("name", "image")},
        "disks": {
            disk["name"]: (disk["size_bytes"], disk["pool"], disk["bus"], disk["limit_iops"] or 0)
            for disk in view["disks"]
            if disk["kind"] == "disk"
        },
        "nics": {
            nic["network"] or nic["kind"]: (nic["model"], nic["anti_spoofing"])
            for nic in view["nics"]
        },
        "ports": [(port["host_port"], port["guest_port"]) for port in view["publish"]],
        "firewall": (firewall["inbound"], firewall["outbound"], rules),
    }


class Drawing:
    """The configurations of the resource ``drawn``. Only another image replaces its VM."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.expected: dict[str, Any] = {"image": "base", "disks": {}}

    def draw(self) -> str:
        choice = self.random.choice
        attributes: dict[str, Any] = {}
        for name, (field, values) in SETTINGS.items():
            spellings, self.expected[field] = choice(values)
            attributes[name] = choice(spellings)
        if self.random.random() < 0.15:
            self.expected |= {"image": choice(["base", "other"])}
        self.expected["name"] = choice(["drawn", "drawn-2"])
        attributes |= {key: self.expected[key] for key in ("name", "image")}
        blocks = [*self._disks(), *self._nics(), self._firewall()]
        is_private = self.expected["nics"].keys() != {"user"}
        self.expected["ports"] = choice([[], [(18080, 80)], [(18081, 80)]]) if is_private else []
        attributes["publish"] = [f"*:{host}:{guest}" for host, guest in self.expected["ports"]]
        return vm("drawn", *blocks, **attributes)

    def _disks(self) -> list[str]:
        choice, before, blocks = self.random.choice, self.expected["disks"], []
        self.expected["disks"] = {}
        names = ["root", *self.random.sample(["a", "b", "c"], choice(range(4)))]
        for name in self.random.sample(names, len(names)):
            size = before.get(name, [MIB])[0] + choice([0, 0, MIB])
            pool, limit = choice(["local", "team"]), choice([0, 0, 100])
            bus = choice(["virtio", "sata"] if name == "root" else ["virtio", "sata", "scsi"])
            self.expected["disks"][name] = size, pool, bus, limit
            spelt = choice([f"{size // MIB}M", f"{size // 1024}K"])
            given = {"name": name, "size": spelt, "pool": pool, "bus": bus, "limit_iops": limit}
            blocks.append(block("disk", given))
        return blocks

    def _nics(self) -> list[str]:
        choice, blocks = self.random.choice, []
        self.expected["nics"] = {}
        for network in self.random.sample(NETWORKS, choice([1, 2, 3])):
            model = choice(["virtio", "e1000e"])
            checks = None if network == "user" else choice([None, True, False])
            self.expected["nics"][network] = model, network != "user" and checks is not False
            spelt = choice([network, network.title()])
            blocks.append(block("nic", {"network": spelt, "model": model, "anti_spoofing": checks}))
        return blocks

    def _firewall(self) -> str:
        choice = self.random.choice
        if self.expected["nics"].keys() == {"user"} or self.random.random() < 0.25:
            self.expected["firewall"] = "allow", "allow", []
            return ""
        rules = self.random.sample(list(RULES), choice(range(len(RULES))))
        inbound, outbound = choice(["allow", "deny"]), choice(["allow", "deny"])
        self.expected["firewall"] = inbound, outbound, rules
        spelt = [choice(RULES[rule]) for rule in rules]
        return block("firewall", {"inbound": inbound, "outbound": outbound, "rules": spelt})

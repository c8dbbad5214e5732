"""Draws apply files that fit an empty cluster, from so few values that any two compete for them."""

from __future__ import annotations

from random import Random
from typing import Any

NETWORKS = {
    "back": {"subnets": ["10.20.0.0/24"]},
    "front": {"subnets": ["10.30.0.0/24", "fd00:30::/64"]},
    "edge": {"subnets": ["10.30.0.0/24"]},  # Instead of front.
    "lan": {"bridge": "br0", "subnets": ["192.0.2.0/24"]},
}
PREFIXES = {"back": "10.20.0.", "front": "10.30.0.", "edge": "10.30.0.", "lan": "192.0.2."}
Lines = dict[str, Any]


class _Draw:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.ips = {name: self.shuffled([2, 3, 4]) for name in NETWORKS}
        self.macs = self.shuffled([f"52:54:00:00:00:0{n}" for n in range(4)])
        self.ports = self.shuffled([18081, 18082, 18083])
        self.outside = self.shuffled(["192.0.2.50", "192.0.2.51"])
        self.networks: dict[str, Lines] = {}
        self.vms: dict[str, Lines] = {}

    def shuffled(self, items: list[Any]) -> list[Any]:
        return self.random.sample(items, len(items))

    def sometimes(self, share: float = 0.5) -> bool:
        return self.random.random() < share

    def some(self, share: float = 0.4, **choices: list[Any]) -> Lines:
        return {
            key: self.random.choice(one) for key, one in choices.items() if self.sometimes(share)
        }

    def file(self) -> Lines:
        for name in self.shuffled(["back", self.random.choice(["front", "front", "edge"]), "lan"]):
            if self.sometimes(0.9 if name == "back" else 0.6):
                self.networks[name] = self.network(name)
        if self.networks and self.sometimes(0.3):
            self.random.choice([*self.networks.values()])["default"] = True
        for name in self.shuffled(["a", "b", "c"])[: self.random.choice([2, 2, 3])]:
            self.vms[name] = self.vm()
        for vm in self.vms.values():
            if self.places(vm) != ["user"] and self.sometimes(0.7):
                vm["firewall"] = self.firewall()
        schedules = {name: self.schedule() for name in ("nightly", "weekly") if self.sometimes(0.4)}
        vms = dict(self.shuffled([*self.vms.items()]))
        return {
            "name": "shop",
            "networks": self.networks,
            "vms": vms,
            "backup_schedules": schedules,
        }

    def network(self, name: str) -> Lines:
        lines = NETWORKS[name] | self.some(0.3, dns=[[], ["192.0.2.53"]])
        if name != "lan":
            lines |= self.some(0.3, nat=[True, False], default=[False])
            if self.sometimes(0.6):
                lines["outside_addresses"] = [self.outside.pop()] if self.sometimes(0.7) else []
        return lines

    def places(self, vm: Lines) -> list[str]:
        default = [name for name, one in self.networks.items() if one.get("default")]
        return [one["network"] for one in vm.get("nics", ())] or default or ["user"]

    def vm(self) -> Lines:
        vm: Lines = {"state": "stopped", "memory": self.random.choice(["64M", "128M"])}
        vm |= self.some(
            0.3, cpus=[1, 2], tags=[[], ["prod"], ["eu", "prod"]], restart=["no", "always"]
        )
        vm |= self.some(0.15, protect=[True, False], description=["", "Orders"])
        vm |= self.some(0.3, after=[[], [*self.vms][-1:]])
        vm["disks"] = {"root": {"size": "2M"} | self.some(0.2, bus=["virtio", "scsi"])}
        for name in ("data", "logs"):
            if self.sometimes(0.25):
                size = "4M" if self.sometimes(0.2) else "2M"
                vm["disks"][name] = {"size": size} | self.some(
                    limit_iops=[0, 100], bus=["virtio", "scsi"]
                )
        if self.sometimes(0.85):
            places = self.shuffled([*self.networks, *self.networks, "user"])[
                : self.random.choice([1, 2])
            ]
            vm["nics"] = [self.nic(place) for place in dict.fromkeys(places)]
        places = self.places(vm)
        vm |= self.some(0.15, boot_order=[[], ["root"], ["net0", "root"]])
        private = next((one for one in places if one not in ("user", "lan")), None)
        if (private or "user" in places) and self.sometimes(0.8):
            outside = self.networks[private].get("outside_addresses", []) if private else []
            address = self.random.choice(["0.0.0.0", *outside]) if private else "127.0.0.1"
            ports = [
                self.ports.pop() for _ in range(self.random.choice([0, 1, 1, 2])) if self.ports
            ]
            vm["publish"] = [f"{address}:{port}:{self.random.choice([80, 443])}" for port in ports]
        if "user" in places:
            vm |= self.some(host_loopback=[True, False])
        return vm

    def nic(self, network: str) -> Lines:
        nic = {"network": network} | self.some(0.15, model=["virtio", "e1000e"])
        if self.macs and self.sometimes(0.6):
            nic["mac"] = self.macs.pop()
        if network != "user":
            nic |= self.some(0.2, anti_spoofing=[True, False], rate_limit=["0", "10Mbit"])
            if self.sometimes(0.8):
                nic["ips"] = [f"{PREFIXES[network]}{self.ips[network].pop()}"]
                if network == "lan" and self.sometimes(0.2):
                    nic["ips"] = []
        return nic

    def is_addressed(self, vm: Lines) -> bool:
        fixed = any(nic.get("ips") for nic in vm.get("nics", ()))
        return fixed or bool(set(self.places(vm)) - {"user", "lan"})

    def firewall(self) -> Lines:
        peers = ["any", "10.20.0.99", *(f"network:{name}" for name in self.networks)]
        peers += [name for name, vm in self.vms.items() if self.is_addressed(vm)]
        choose = self.random.choice
        rules = [
            f"{choose(['allow', 'deny'])} {choose(['tcp:22', 'tcp:80', 'any'])} {choose(['from', 'from', 'to'])} {choose(peers)}"
            for _ in range(choose([0, 1, 2, 2]))
        ]
        policies = self.some(0.15, inbound=["allow", "deny"], outbound=["allow", "deny"])
        return policies | ({"rules": rules} if self.sometimes(0.9) else {})

    def schedule(self) -> Lines:
        selection = self.random.choice(
            [{"all": True}, {"tags": ["prod"]}, {"vms": [*self.vms][:2]}]
        )
        optional = self.some(keep_daily=[0, 7], days=[["sat", "sun"]], verify=["never", "weekly"])
        return (
            selection | optional | {"at": self.random.choice(["2am", "11pm"]), "time_zone": "UTC"}
        )


def draw_file(random: Random) -> Lines:
    return _Draw(random).file()

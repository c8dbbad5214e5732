"""One drawn apply file after another, on a real node.

A dry run that passes means that the run passes, also if it is interrupted and repeated. A second run
changes nothing. Every difference from applying the last file to an empty cluster has been shown.
``APPLY_SEEDS=100-200`` draws more sequences.
"""

import os
import re
from random import Random

import pytest
import yaml

from novacron.cli.declarative import history, rollout
from tests import sampling
from tests.cli.declarative.drawn_files import draw_file
from tests.cli.declarative.real_cluster import (
    Interruption,
    in_thread,
    interrupted_after,
    real_cluster,
)

pytestmark = pytest.mark.slow

POLICY_SEED, PORT_SEED = 578, 2034
"""These keep a firewall's policy, and move a port to a VM that is listed earlier."""
FIRST, LAST = map(
    int, os.environ.get("APPLY_SEEDS", "0-59" if sampling.EVERY else "9-9").split("-")
)
KEPT_NIC_SEED = 26
"""Here a NIC that the file no longer lists gets the published port."""
SEEDS = [POLICY_SEED, PORT_SEED, KEPT_NIC_SEED, *range(FIRST, LAST + 1)]
OWN_TO_EACH = {"id", "created_at", "console_log", "managed_by", "next_run_at", "problems"}
OWN_TO_EACH |= {"guest_uuid", "generation_id", "vms_by_id"}
SHOWN_ELSEWHERE = {
    "promises",
    "name",
    "disks",
    "nics",
    "nic_count",
    "networks",
    "addresses",
    "mac_addresses",
    "nodes",
    "gateway_node",
}
FILE_KEYS = {"size_bytes": "size", "limit_bits_per_second": "rate_limit", "addresses": "ips"}


class RunFailed(AssertionError):
    pass


class DifferenceNotShown(AssertionError):
    pass


def read_everything(cluster, site):
    """Return the values of all things, by their title and the words that would show a value."""
    found = {}
    for path, kind in (("networks", "network"), ("backup-schedules", "backup schedule")):
        for one in cluster.ask(path)[path.rpartition("-")[2]]:
            found[f"{kind} {one['name']}"] = _values(one)
    for name in cluster.names("vms"):
        vm, firewall = cluster.ask(f"vms/{name}"), cluster.ask(f"vms/{name}/firewall")
        values = found[f"VM {name}"] = _values(vm)
        values["publish"] = (
            sorted(map(str, vm["publish"])),
            [one["network"] for one in vm["nics"] if one["publishes"]],
        )
        values["host_loopback"] = any(nic["host_loopback"] for nic in vm["nics"])
        values |= {f"firewall: {key}": firewall[key] for key in ("inbound", "outbound")}
        # A rule's id follows from that of its peer VM.
        values["firewall: rules"] = [_values(rule) for rule in firewall["rules"]]
        values["firewall: published ports"] = [
            (one["traffic"], one["action"])
            for one in firewall.get("effective", ())
            if one["origin"] == "published"
        ]
        for disk in vm["disks"]:
            values[f"disk {disk['name']}"] = True
            for key in ("size_bytes", "bus", "limit_iops"):
                values[f"disk {disk['name']}: {FILE_KEYS.get(key, key)}"] = disk[key]
        declared = {one["network"]: one for one in site["vms"].get(name, {}).get("nics", ())}
        values["nics"] = [
            nic["network"] or "user" for nic in sorted(vm["nics"], key=lambda one: one["name"])
        ]
        for nic in vm["nics"]:
            place = nic["network"] or "user"
            values[f"NIC on {place}"] = True
            # A node may choose the addresses that the file leaves open.
            given = [
                key
                for key in ("mac", "addresses")
                if FILE_KEYS.get(key, key) in declared.get(place, ())
            ]
            nic["addresses"] = [one for one in nic["addresses"] if ":" not in one]
            for key in (*given, "model", "anti_spoofing", "limit_bits_per_second"):
                values[f"NIC on {place}: {FILE_KEYS.get(key, key)}"] = nic[key]
    return found


def _values(view):
    return {key: one for key, one in view.items() if key not in OWN_TO_EACH | SHOWN_ELSEWHERE}


def remarks_by_title(shown):
    """Return what the output says is kept or impossible, as opposed to what it changes."""
    blocks = re.findall(r"^[-+~=!] (.+)\n((?:    .*\n)*)", shown, re.MULTILINE)
    return {
        title: "".join(re.findall(r"^    [(!].*", lines, re.MULTILINE)) for title, lines in blocks
    }


def unshown_differences(after_others, from_empty, shown):
    remarks = remarks_by_title(shown)
    for title, values in after_others.items():
        said, fresh = remarks.get(title, ""), from_empty.get(title)
        if fresh is None:
            if "no longer in the file" not in said:
                yield f"{title} remains"
            continue
        for key in values.keys() | fresh.keys():
            old, new = values.get(key), fresh.get(key)
            device = key.partition(":")[0]
            if "still the default network" in said and key.startswith(
                ("nics", "NIC", "publish", "host_")
            ):
                continue
            if key == "firewall: published ports" and re.search("publish:|firewall:", said):
                continue  # They follow from these.
            if key == "nics":
                old = [one for one in old if one in new]
            elif device != key and (device in values) != (device in fresh):
                continue  # The device itself is the difference.
            elif key.startswith(("disk", "NIC")) and key not in values:
                key = "nics"
            if old != new and not re.search(rf"\b{re.escape(key)}[:;)]", said):
                yield f"{title}: {key} is {old}, but {new} on an empty cluster"
    yield from (f"{title} is missing" for title in from_empty.keys() - after_others.keys())


def check_step(cluster, site, options, cut_after=None):
    """Apply a file and return its output, or None if it is refused as a whole."""
    dry_run = cluster.attempt(site, "--dry-run", *options)
    if dry_run.error and not dry_run.shown:
        return None
    if cut_after is not None:
        with interrupted_after(cut_after):
            cut = cluster.attempt(site, *options)
        if cut.stopped_midway and not isinstance(cut.error, Interruption):
            raise RunFailed(f"{cut.error}, after:\n{cut.shown}")
    run = cluster.attempt(site, *options)
    if run.stopped_midway or not run.shown or bool(run.error) != bool(dry_run.error):
        raise RunFailed(f"{run.error}, after:\n{run.shown or dry_run.shown}")
    with interrupted_after(0):
        again = cluster.attempt(site, *options)
    assert not re.search(r"^[-+~] ", again.shown, re.MULTILINE), again.shown
    assert again.shown, again.error
    return dry_run.shown


def check_sequence(cluster, seed):
    """Apply drawn files until the cluster has accepted two or three, then the last to an empty one."""
    random, applied, files = Random(seed), [], 2 + seed % 2
    cluster.empty()
    try:
        for _ in range(10 * files):
            site = draw_file(random)
            options = ["--prune", "--yes"] if random.random() < 0.7 else []
            cut_after = random.randrange(12) if random.random() < 0.5 else None
            applied.append((site, options, cut_after))
            # What earlier files have left may rule a file out.
            if (shown := check_step(cluster, *applied[-1])) is None:
                applied.pop()
            elif len(applied) == files:
                break
        else:
            raise AssertionError("nearly all files are refused")
        after_others = read_everything(cluster, site)
        cluster.empty()
        cluster.apply(site)
        if hidden := [*unshown_differences(after_others, read_everything(cluster, site), shown)]:
            raise DifferenceNotShown("\n".join([*hidden, shown]))
    except AssertionError as error:
        text = yaml.dump(applied, default_flow_style=None, sort_keys=False)
        error.add_note(f"seed {seed}:\n{text}")
        raise


@pytest.mark.parametrize("first", range(0, len(SEEDS), 3))
async def test_drawn_files_do_what_their_output_shows(tmp_path, first):
    def check(cluster):
        for seed in SEEDS[first : first + 3]:
            check_sequence(cluster, seed)

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)


def keep_firewall_policies_in_silence(monkeypatch):
    kept_values = history.kept_values

    def without_policies(*arguments):
        return [one for one in kept_values(*arguments) if "bound: " not in one]

    monkeypatch.setattr(history, "kept_values", without_policies)


def claim_ports_before_releasing_them(monkeypatch):
    release = rollout.Rollout._release

    def without_withdrawals(self, steps):
        release(self, [step for step in steps if "publish" not in (step[1].body or ())])

    monkeypatch.setattr(rollout.Rollout, "_release", without_withdrawals)


@pytest.mark.parametrize(
    ("plant", "seed", "failure", "words"),
    [
        (
            keep_firewall_policies_in_silence,
            POLICY_SEED,
            DifferenceNotShown,
            "firewall: inbound is deny",
        ),
        (claim_ports_before_releasing_them, PORT_SEED, RunFailed, "published port is in use"),
    ],
)
async def test_the_drawn_files_find_a_planted_fault(
    tmp_path, monkeypatch, plant, seed, failure, words
):
    plant(monkeypatch)
    async with real_cluster(tmp_path) as cluster:
        with pytest.raises(failure, match=words):
            await in_thread(check_sequence, cluster, seed)

"""A real node keeps the segments of a source, and of files, apart."""

import pytest

from tests.orchestration.imports.sources.admins import admin_at, define

pytestmark = pytest.mark.root("runs libvirtd and sshd in namespaces")


async def test_a_wave_is_refused_what_would_join_two_networks(root, old, tmp_path):
    for name, source in {
        "db": "bridge='br0'/><vlan><tag id='40'/></vlan",
        "web": "bridge='br0.40'/",
    }.items():
        define(
            old,
            tmp_path,
            name,
            extra_devices=f"<interface type='bridge'><source {source}></interface>",
        )
    async with admin_at(root, old) as admin:
        await admin("network.create", name="lan", bridge="br0")
        [db], [web] = (vm["networks"] for vm in (await admin("source.vm.list"))["vms"])
        assert db != web

        async def needs(*sources):
            mappings = [{"source": source, "network": "lan"} for source in sources]
            return await admin.needs("db", "web", network_map=mappings)

        assert f"would join different networks: {db}, {web}" in await needs("br0.40")
        assert "would join different networks" in await needs("NIC 1")
        assert "--map-network" not in await needs(db, web)


async def test_a_tagged_nic_of_a_file_stays_out_of_the_default_network(root):
    async with admin_at(root) as admin:
        await admin("network.create", name="lan", bridge="br0")
        await admin("network.edit", network="lan", default=True)

        async def network(options, **fields):
            text = f"name: db\nmemory: 64\nsata0: local:disk\nnet0: virtio,{options}"
            [nic] = (await admin("vm.import.plan", descriptor=text, **fields))["nics"]
            return nic["network"], nic["source"]

        assert await network("bridge=vmbr0") == ("lan", "net0 (vmbr0)")
        assert await network("bridge=vmbr0,tag=40") == ("user", "net0 (vmbr0.40)")
        assert await network("bridge=vmbr0,tag=40", networks="lan") == ("lan", "net0 (vmbr0.40)")

"""What Cloudbase-Init's parsers find on a ConfigDrive, as an outside ISO reader unpacks it."""

import base64
import codecs
import re
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.cloud_init.config_drive import check_password
from novacron.vm.cloud_init.conflicts import notes_on_user_data
from novacron.vm.cloud_init.seed import check_user_data, seed_files, seed_image
from novacron.vm.cloud_init.windows_user_data import (
    CLOUD_CONFIG_KEYS,
    check_any_user_data,
    for_cloudbase_init,
)
from novacron.vm.devices.seed import cloud_init_seed_disk
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Nic, StaticAddressing, Vm
from novacron.vm.versions import WINDOWS_SPEC_VERSION, required_version
from tests.vm.cloud_init import cloudbase
from tests.vm.cloud_init.test_seed import KEY

PASSWORD = ' Grüße "1" \\ 🔑'
SCRIPT = "Set-Content C:\\made.txt 'yes'\nexit 1001\n"


def windows(config_drive=True, **more):
    seed = cloud_init_seed_disk("id", "local", config_drive=config_drive)
    return Vm(
        name="shop_dc-1", os="windows", memory_bytes=1, disks=(seed,), ssh_keys=(KEY,), **more
    )


def lan(number, *addresses, **more):
    static = StaticAddressing(addresses=addresses, **more) if addresses else None
    mac = f"52:54:00:AA:00:0{number}"
    return Nic(kind="lan", network=f"n{number}", mac=mac, slot=3 + number, mtu=1400, static=static)


def isoinfo(path, *arguments):
    command = ["isoinfo", "-i", path, *arguments]
    return subprocess.run(command, check=True, capture_output=True).stdout


def unpacked(path):
    """The files of an ISO, by the Joliet names that Windows shows."""
    names = isoinfo(path, "-J", "-f").decode().split()
    files = [one for one in names if not any(other.startswith(f"{one}/") for other in names)]
    return {name[1:]: isoinfo(path, "-J", "-x", name) for name in files}


@pytest.fixture
def read(tmp_path):
    def read(vm, password=""):
        (tmp_path / "iso").write_bytes(seed_image(vm, password))
        return cloudbase.parse(unpacked(tmp_path / "iso"))

    return read


def test_the_guest_finds_its_name_keys_password_and_script(read, tmp_path):
    vm = windows(user_data=f"#ps1_sysnative\n{SCRIPT}")
    found = read(vm, PASSWORD)
    assert (found.get_instance_id(), found.get_host_name()) == (vm.id, "dc-1")
    assert (found.get_public_keys(), found.get_admin_password()) == ([KEY], PASSWORD)
    assert found.get_user_data() == vm.user_data.replace("\n", "\r\n").encode()
    assert found.get_network_details_v2() is None
    assert b"Volume id: config-2\n" in (described := isoinfo(tmp_path / "iso", "-d"))
    assert b"El Torito" not in described
    assert read(vm).get_admin_password() is None


@pytest.mark.parametrize("joliet", [(), ("-J",)])
def test_the_path_table_leads_to_the_directories(tmp_path, joliet):
    (path := tmp_path / "iso").write_bytes(seed_image(windows()))
    table = re.findall(r"(\d+): +(\d+) (\w+) ?(\w*)", isoinfo(path, *joliet, "-p").decode().lower())
    listed = isoinfo(path, *joliet, "-l").decode().lower()
    extents = {name: int(at) for at, name in re.findall(r"(?m)^d.*\[ *(\d+) 02\] +(\w+)", listed)}
    assert [(int(up), int(at, 16), name) for _, up, at, name in table[1:]] == [
        (1, extents["openstack"], "openstack"),
        (2, extents["latest"], "latest"),
    ]


def test_static_addresses_arrive_with_one_default_route_for_each_family(read):
    dns = ("192.0.2.53", "2001:db8::53")
    first = lan(0, "192.0.2.5/24", "2001:db8::5/64", gateways=("2001:db8::1", "192.0.2.1"), dns=dns)
    second = lan(2, "198.51.100.5/25", gateways=("198.51.100.1",))
    found = read(windows(nics=(first, lan(1), second))).get_network_details_v2()
    assert [(one.name, one.mac_address, one.mtu) for one in found.links] == [
        (f"eth{number}", f"52:54:00:aa:00:0{number}", 1400) for number in range(3)
    ]
    assert [
        (one.link, one.address_cidr, [*map(tuple, one.routes)], one.dns_nameservers)
        for one in found.networks
    ] == [
        ("eth0", "192.0.2.5/24", [("0.0.0.0/0", "192.0.2.1")], [*dns]),
        ("eth0", "2001:db8::5/64", [("::/0", "2001:db8::1")], [*dns]),
        ("eth2", "198.51.100.5/25", [], []),
    ]


@given(st.text(min_size=1, max_size=130) | st.sampled_from(["é" * 127, "🔑" * 63]))
def test_no_password_changes_the_layout(password):
    try:
        check_password(password)
    except VmInvalidError:
        return
    vm = windows(user_data="#ps1\nexit\n")
    with_it, without = seed_files(vm, password), seed_files(vm)
    assert [*map(len, with_it.values())] == [*map(len, without.values())]
    assert cloudbase.parse(with_it).get_admin_password() == password


@pytest.mark.parametrize("password", ["Aa1\nb", "Aa1\0", "   ", "Aa1" * 43, "🔑" * 64, "Aa1\ud800"])
def test_a_password_that_cannot_be_typed_is_refused_unquoted(password):
    with pytest.raises(VmInvalidError) as refusal:
        check_password(password)
    assert "Aa1" not in str(refusal.value)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("header", "file", "interpreter"),
    [
        ("#ps1\n", "data", "PowershellSysnative"),
        ("\n  #PS1_Sysnative \n", "data", "PowershellSysnative"),
        ("#ps1_x86\n", "setup.ps1", "Powershell"),
        ("", "Setup.PS1", "PowershellSysnative"),
        ("#!/usr/bin/env pwsh\n", "setup.ps1", "PowershellSysnative"),
        ("REM  CMD\n", "data", "Shell"),
        ("@echo off\n", "setup.bat", "Shell"),
        ("<powershell>\n", "data", "EC2Config"),
    ],
)
def test_a_script_runs_however_it_was_saved(encoding, header, file, interpreter):
    saved = f"{header}{SCRIPT}".replace("\n", "\r\n").encode(encoding)
    stored = check_any_user_data(saved, file)
    assert check_any_user_data(stored) == stored
    delivered = for_cloudbase_init(stored)
    assert cloudbase.interpreter_of(delivered) == interpreter
    assert delivered.decode().replace("\r\n", "\n").endswith(SCRIPT)


def test_a_script_beyond_ascii_is_read_as_utf_8():
    delivered = for_cloudbase_init("#ps1\nNew-LocalUser 'Jürgen'\n")
    assert delivered.isascii()
    assert cloudbase.interpreter_of(delivered) == "PowershellSysnative"
    inner = base64.b64decode(re.search(rb"FromBase64String\('(.*?)'", delivered)[1])
    assert inner == codecs.BOM_UTF8 + "#ps1\r\nNew-LocalUser 'Jürgen'\r\n".encode()
    assert (
        for_cloudbase_init("rem cmd\nmd é\n") == "rem cmd\r\n@chcp 65001 >nul\r\nmd é\r\n".encode()
    )


def test_a_script_that_mentions_mime_is_not_taken_for_it():
    delivered = for_cloudbase_init("#ps1\ncurl.exe -H 'Content-Type: multipart/form-data'\n")
    assert delivered.split(b"\n\n")[0] == b"#ps1"


def test_cloud_config_arrives_without_additions_and_unknown_keys_are_named(read):
    vm = windows(user_data="#Cloud-Config\nruncmd: [dir]\npackages: [vim]\n")
    assert read(vm).get_user_data() == b"#cloud-config\nruncmd: [dir]\npackages: [vim]\n"
    [note] = notes_on_user_data(vm)
    assert "ignores packages in" in note
    assert cloudbase.cloud_config_keys() == CLOUD_CONFIG_KEYS
    assert [*seed_files(windows())] == ["openstack/latest/meta_data.json"]


def test_linux_refuses_a_windows_script():
    with pytest.raises(VmInvalidError, match="--os windows"):
        check_user_data(f"#ps1\n{SCRIPT}")
    for_linux = f"#!/usr/bin/pwsh\n{SCRIPT}"
    assert check_user_data(check_any_user_data(for_linux, "setup.ps1")) == for_linux


def test_a_stored_windows_vm_keeps_its_seed():
    stored = windows(config_drive=False)
    assert [*seed_files(stored)] == ["meta-data", "user-data"]
    assert "config_drive" not in stored.model_dump_json()
    assert required_version(stored) < WINDOWS_SPEC_VERSION == required_version(windows())

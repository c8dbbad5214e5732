"""Which hardware a new VM gets from an image, and how the image's file keeps it."""

import pytest

from novacron.orchestration.frame.requests import CreateVm, ReplaceVm
from novacron.security.access.policy import RULES
from novacron.vm.errors import VmInvalidError
from novacron.vm.image_defaults import ImageDefaults
from novacron.vm.storage.images import trailer

GIB = 2**30
DEFAULTS = ImageDefaults(
    cpus=4, memory_bytes=8 * GIB, max_cpus=8, max_memory_bytes=0, os="windows", chipset="q35",
    firmware="uefi", secure_boot=True, tpm=True, disk_bus="scsi", nic_model="virtio",
    display="vnc", hyperv="on", clock="utc",
)  # fmt: skip
OLD = DEFAULTS.model_copy(update={"chipset": "i440fx", "firmware": "bios", "secure_boot": False})
USUAL = {"cpus": 1, "tpm": False, "secure_boot": False, "clock": "auto", "os": "linux"}


def forwarded(request):
    return CreateVm.model_validate(request.as_chosen().model_dump(exclude_unset=True))


@pytest.mark.parametrize(
    ("defaults", "given", "implied"),
    [
        (DEFAULTS, {}, {}),
        (DEFAULTS, USUAL, {}),
        (DEFAULTS, {"disk_bus": "virtio", "max_cpus": 0, "display": "none"}, {}),
        (DEFAULTS, {"firmware": "bios"}, {"secure_boot": False}),
        (DEFAULTS, {"chipset": "i440fx"}, {"secure_boot": False}),
        (DEFAULTS, {"cpus": 9}, {"max_cpus": 0}),
        (DEFAULTS, {"max_cpus": 2}, {"cpus": 2}),
        (OLD, {"os": "windows"}, {}),
        (OLD, {"secure_boot": True}, {"chipset": "q35", "firmware": "uefi"}),
        (OLD, {"pci_devices": ("gpu",)}, {"chipset": "q35"}),
    ],
)
def test_a_choice_wins_over_the_image_and_that_over_the_usual_defaults(defaults, given, implied):
    expected = dict(defaults) | given | implied
    request = CreateVm(name="new", image="base", **given)
    replacing = ReplaceVm(vm="old", name="new", image="base", **given).new_vm()
    stored = CreateVm.model_validate_json(request.model_dump_json())
    resolved = forwarded(request.with_defaults(defaults))
    for one in (
        request,
        forwarded(request),
        replacing,
        stored.with_open_fields(request.open_fields),
        resolved,
    ):
        assert one.with_defaults(defaults).model_dump(include=set(expected)) == expected


def test_a_null_leaves_the_display_to_the_image():
    assert CreateVm(name="new", display=None).with_defaults(DEFAULTS).display == "vnc"


def test_an_older_node_is_not_sent_a_usual_default_that_it_lacks():
    assert "tpm" not in CreateVm(name="new", image="base", tpm=False).model_fields_set


def test_an_image_of_a_vm_needs_the_right_of_an_export():
    assert RULES["image.create"] == RULES["vm.export"]


def test_the_trailer_is_read_back_and_a_damaged_one_is_refused(tmp_path):
    path = tmp_path / "disk"
    path.write_bytes(b"q" * 70000)
    assert trailer.read(path, "disk") is None
    written = trailer.Trailer(source="VM web", defaults=DEFAULTS, variables_bytes=9)
    size_bytes = trailer.append(path, written, b"variables")
    content = path.read_bytes()
    assert (trailer.read(path, "disk"), len(content), size_bytes % 512) == (written, size_bytes, 0)
    assert not any(content[70000 : 2 * 65536])
    too_long = content[:-24] + b"\xff" * 8 + content[-16:]
    forged = [content.replace(b"VM web", source) for source in (b"http:/", b"VM \\nb")]
    for damaged in (content.replace(b'"cpus":4', b'"cpus":0'), too_long, content[-100:], *forged):
        path.write_bytes(damaged)
        with pytest.raises(VmInvalidError, match="corrupt, or from a later release"):
            trailer.read(path, "disk")

"""Images as vendors ship them, made by the programs that vendors use."""

import hashlib
import subprocess
import tarfile

import pytest
import trio

from novacron.units import MIB
from novacron.vm.errors import VmCapacityError, VmInvalidError
from novacron.vm.storage.images import archives, preparation
from tests.vm.disk_files import imported, qemu_img, raw_disk, ready_pools

TO = "qemu-img convert -f raw os.raw -O"
FLAT = f"{TO} vmdk -o subformat=monolithicFlat d.vmdk"
SPLIT = f"{TO} vmdk -o subformat=twoGbMaxExtentSparse d.vmdk"
COMPRESSORS = ("xz -0", "gzip", "bzip2", "zstd", "lz4", "pzstd -q")
FORMATS = (
    "vmdk",
    "vmdk -o subformat=streamOptimized",
    "vpc",
    "vhdx -o block_size=1M",
    "vdi",
)


@pytest.fixture
def ship(tmp_path):
    """Run a script that makes the file ``out`` from ``os.raw``."""
    raw_disk(tmp_path / "os.raw", 2 * MIB, hashlib.shake_128().digest(200_000))

    def run(script):
        subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
        return tmp_path / "out"

    return run


@pytest.fixture
async def pools(data_directory):
    pools = await ready_pools(data_directory)
    yield pools
    assert not list(pools.get("local").incoming.iterdir())


@pytest.mark.parametrize(
    "script",
    [
        *(f"(head -c 99 os.raw | {one}; tail -c +100 os.raw | {one}) > out" for one in COMPRESSORS),
        *(f"{TO} {one} out" for one in (*FORMATS, "vpc -o subformat=fixed")),
        "echo hi > README; cp README ._os.raw; ln -s os.raw l.raw; zip -qy - README ._* *.raw > out",
        "tar cSzf out os.raw",
        "truncate -s 900G os.raw; tar cSf out --format=pax ./os.raw",
        f"{TO} qcow2 d; gzip d; tar c d.gz | zstd | lz4 > out",
        f"{FLAT}; mkdir 'My VM'; mv d*.vmdk My*; tar czf out My*",
        f"{SPLIT}; sed 's/$/\\r/' d.vmdk | iconv -t utf-16 > e; mv e d.vmdk; zip -q - d*.vmdk > out",
    ],
)
async def test_the_disk_is_stored_under_the_hash_that_its_copies_have(script, ship, pools):
    path = ship(script)
    image = await imported(pools, path, checksum=hashlib.sha512(path.read_bytes()).hexdigest())
    stored = pools.get("local").images / image.file
    qemu_img("compare", "-f", image.format, stored, path.with_name("os.raw"))
    assert image.sha256 == hashlib.sha256(stored.read_bytes()).hexdigest()
    assert image.file_bytes == stored.stat().st_size
    assert not preparation.is_needed(stored, "disk")


def patch(offset, octal):
    return f"printf '{octal}' | dd of=out bs=1 seek={offset} conv=notrunc status=none"


@pytest.mark.parametrize(
    ("script", "why"),
    [
        *((f"{one} < os.raw | head -c -3 > out", "truncated") for one in COMPRESSORS),
        *((f"{one} < os.raw > out; {patch(9999, 'xx')}", "corrupt") for one in COMPRESSORS),
        *((f"{TO} {one} out; truncate -s -100000 out", "truncated") for one in FORMATS),
        ("tar c os.raw | head -c 2000000 > out", "truncated"),
        ("tar cz os.raw | head -c -3 > out", "truncated"),
        ("zip -q - os.raw | head -c -30 > out", "truncated"),
        (f"{FLAT}; truncate -s -512 d-flat.vmdk; tar cf out d*.vmdk", "shorter"),
        (f"{FLAT}; mv d.vmdk out", "'d-flat.vmdk', which is outside"),
        (f'{FLAT}; sed -i "s,d-flat,$PWD/&," d.vmdk; tar cf out d.vmdk', "outside"),
        (f"{FLAT}; sed -i s,d-flat,../d-flat, d.vmdk; tar cf out d*.vmdk", "outside"),
        (f"{FLAT}; ln -sf $PWD/os.raw d-flat.vmdk; tar cf out d*.vmdk", "outside"),
        (f"{SPLIT}; mv d-s001.vmdk out", "one extent"),
        (f"{TO} vmdk d; qemu-img create -qf vmdk -b $PWD/d -F vmdk out", "parent disk"),
        (f"{TO} vmdk out; " + patch(12, r"\0\0\0"), "outside"),
        (f"{TO} vpc out; " + patch(63, r"\4"), "parent disk"),
        (f"{TO} vdi out; " + patch(76, r"\4"), "parent disk"),
        ("qemu-img create -qf qcow2 -b $PWD/os.raw -F raw d; gzip < d > out", "backing file"),
        ("ln -s $PWD/os.raw link; tar cf out link", "no regular file"),
        (f"{TO} vdi d; tar cf out d os.raw", "2 images: 'd', 'os.raw'"),
        ("zip -qP secret - os.raw > out", "encrypted"),
        ("zip -qZ bzip2 a.zip os.raw; mv a.zip out", "other than Deflate"),
        ("lz4 < os.raw | lz4 | lz4 | lz4 > out", "more than 3 times"),
        ("mkdir d; yes d | head -2001 | tar cf out -T -", "more than 2000 members"),
        ("cat os.raw | zstd --long=30 > out", "too much memory"),
    ],
)
async def test_a_bad_file_is_refused_with_its_cause(script, why, ship, pools):
    with pytest.raises(VmInvalidError, match=why):
        await imported(pools, ship(script))
    assert not list(pools.get("local").images.iterdir())


@pytest.mark.parametrize(
    ("script", "declares_size"),
    [
        ("xz -0 --block-size=100000 < os.raw > out", True),
        ("zstd -q os.raw -o out", True),
        ("zip -q - os.raw > out", True),
        ("gzip < os.raw > out", False),
        (f"{TO} {FORMATS[1]} out", False),
    ],
)
async def test_a_bomb_stops_at_the_limit(script, declares_size, ship, pools, monkeypatch):
    monkeypatch.setattr(archives, "expansion_limit_bytes", lambda _: MIB // 2)
    if declares_size:
        monkeypatch.delattr(archives.ArchiveReader, "_counted")
    with pytest.raises(VmInvalidError, match=r"past the limit.*512"):
        await imported(pools, ship(script))


async def test_a_huge_tar_header_is_not_read(pools, tmp_path):
    with tarfile.open(tmp_path / "out", "w:gz") as archive:
        archive.addfile(tarfile.TarInfo("x" * MIB))
    with pytest.raises(VmInvalidError, match="headers are too large"):
        await imported(pools, tmp_path / "out")


@pytest.mark.parametrize("step", ["unpacking", "converting"])
async def test_a_cancelled_import_leaves_nothing(step, ship, pools):
    path = ship(f"{TO} vdi d; gzip < d > out")
    with trio.CancelScope() as scope:
        await imported(pools, path, progress=lambda text, *_: text == step and scope.cancel())
    assert scope.cancelled_caught


async def test_unpacking_keeps_the_pools_reserve(ship, pools):
    path = ship("gzip < os.raw > out")
    with pytest.raises(VmCapacityError, match="reserved"):
        await imported(pools, path, progress=lambda *_: setattr(pools, "_reserved_bytes", 2**60))


async def test_an_initrd_stays_compressed(ship, pools):
    path = ship("gzip < os.raw > out")
    image = await imported(pools, path, kind="boot")
    assert image.sha256 == hashlib.sha256(path.read_bytes()).hexdigest()

"""The unpacker keeps what a guest wrote, and nothing in an archive reaches beyond the destination."""

import errno
import os
import shutil
import stat
import subprocess
import tarfile
import tempfile
import tracemalloc
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from novacron.cli.backups.files.staging import staging_for
from novacron.cli.backups.files.tar_members import DamagedArchiveError
from novacron.cli.backups.files.unpacking import MAX_DEPTH, Unpacker
from tests.cli.backups.files.archives import archive, file, folder, hard_link, link, member


def unpack(destination, blocks, *, overwrite=False, umask=0):
    """Return the entries that were left out, with the reasons."""
    left_out = {}
    with staging_for(destination, overwrite=overwrite) as staging:
        unpacker = Unpacker(staging, left_out.__setitem__, umask)
        unpacker.unpack([blocks] if isinstance(blocks, bytes) else blocks)
    return left_out


def described(top):
    """All that the unpacker should keep, or must not change, of a tree."""
    found = {}
    for path in [top, *top.rglob("*")]:
        status = path.lstat()
        content = None
        if path.is_symlink():
            content = path.readlink()
        elif path.is_file():
            content = path.read_bytes()
        found[path.relative_to(top)] = (
            status.st_mode,
            status.st_mtime_ns,
            status.st_nlink,
            content,
        )
    return found


@pytest.mark.parametrize("block_bytes", [511, 1 << 20])
def test_a_tree_from_gnu_tar_is_saved_with_its_holes_links_modes_and_times(tmp_path, block_bytes):
    top = tmp_path / "top"
    (top / "closed").mkdir(parents=True)
    for name in b"a\\b", b"\xff\xfe", b"new\nline", b"\x1b[2J", b"x" * 255, b"CON", b"-rf", b" ":
        (top / "closed" / os.fsdecode(name)).write_bytes(name)
    with (top / "sparse").open("wb") as sparse:
        sparse.seek(4 << 20)
        sparse.write(b"middle")
        sparse.truncate(16 << 20)
    (top / "twin").hardlink_to(top / "closed/CON")
    (top / "link").symlink_to("../nowhere")
    (top / "closed/CON").chmod(0o440)
    (top / "closed").chmod(0o555)
    data = subprocess.check_output(["tar", "-cS", "--format=posix", "-C", tmp_path, "top"])
    blocks = (data[at : at + block_bytes] for at in range(0, len(data), block_bytes))

    assert unpack(tmp_path / "saved", blocks) == {}
    assert described(tmp_path / "saved") == described(top)
    assert (tmp_path / "saved/sparse").stat().st_blocks * 512 < 1 << 20
    assert sorted(one.name for one in tmp_path.iterdir()) == ["saved", "top"]


def test_no_device_and_no_set_uid_file_is_created(tmp_path):
    special = {"char": tarfile.CHRTYPE, "block": tarfile.BLKTYPE, "fifo": tarfile.FIFOTYPE}
    data = archive(
        folder("top", mode=0o3777),
        file("top/su", mode=0o6755, uid=4242),
        *(member(f"top/{name}", kind) for name, kind in special.items()),
    )
    assert set(unpack(tmp_path / "saved", data)) == {f"top/{name}" for name in special}
    [saved] = (tmp_path / "saved").iterdir()
    assert (stat.S_IMODE(saved.stat().st_mode), saved.stat().st_uid) == (0o755, os.getuid())
    assert stat.S_IMODE(saved.parent.stat().st_mode) == 0o1777


def test_the_made_up_modes_of_a_windows_volume_are_masked(tmp_path):
    unpack(tmp_path / "saved", archive(file("top", mode=0o777)), umask=0o022)
    assert stat.S_IMODE((tmp_path / "saved").stat().st_mode) == 0o755


OUTSIDE = "{outside}"
PATHS = st.one_of(
    st.lists(st.sampled_from(["a", "b", "secret"]), min_size=1, max_size=2).map(
        lambda names: "/".join(["top", *names])
    ),
    st.builds(
        lambda start, names: "/".join([start, *names]),
        st.sampled_from(["top", "top/a", "..", "top/../..", "../../outside", OUTSIDE]),
        st.lists(st.sampled_from(["a", "..", ".", "", "outside", "secret", "x" * 300]), max_size=3),
    ),
)
KINDS = [tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.CHRTYPE]
TARGETS = PATHS | st.sampled_from([OUTSIDE, f"{OUTSIDE}/secret", "../../outside", "..", ""])
ENTRIES = st.tuples(PATHS, st.sampled_from(KINDS), TARGETS, st.sampled_from([0o700, 0o7777]))


@settings(max_examples=300)
@given(st.lists(ENTRIES, max_size=8), st.sampled_from([True, True, True, False]))
def test_no_archive_changes_anything_outside_the_destination(entries, has_top):
    with tempfile.TemporaryDirectory() as temporary:
        # Deep enough that no path of the strategy could leave the test's own folder.
        root = Path(temporary, *"12345678")
        outside, saved = root / "outside", root / "saved"
        outside.mkdir(parents=True)
        (outside / "secret").write_text("host")
        before = described(outside)
        members = [
            member(
                name.format(outside=outside),
                kind,
                b"guest",
                linkname=target.format(outside=outside),
                mode=mode,
            )
            for name, kind, target, mode in entries
        ]
        members = [(one, data if one.isreg() else b"") for one, data in members]
        with suppress(OSError, DamagedArchiveError):
            unpack(saved, archive(*[folder("top")] * has_top, *members))
        assert saved.is_dir() or not has_top
        assert described(outside) == before
        for path in Path(temporary).rglob("*"):
            if path.is_relative_to(saved):
                mode = path.lstat().st_mode
                assert stat.S_IFMT(mode) in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)
                assert not mode & (stat.S_ISUID | stat.S_ISGID)
            else:
                assert root.is_relative_to(path) or path in (outside, outside / "secret")


@pytest.mark.parametrize(
    "second",
    [file("top/a"), folder("top/a"), file("top/a/secret"), hard_link("top/b", "top/a/secret")],
)
@pytest.mark.parametrize("target", ["outside", "outside/secret"])
def test_a_link_is_not_followed_by_a_later_entry(tmp_path, second, target):
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/secret").write_text("host")
    before = described(tmp_path / "outside")
    data = archive(folder("top"), link("top/a", tmp_path / target), second)
    assert list(unpack(tmp_path / "saved", data)) == [second[0].name]
    assert described(tmp_path / "outside") == before


def test_names_that_the_file_system_folds_together_are_not_merged(tmp_path, monkeypatch):
    for call in "open", "mkdir":
        real = getattr(os, call)

        def folding(name, *rest, real=real, **options):
            return real(name.lower() if options.get("dir_fd") else name, *rest, **options)

        monkeypatch.setattr(os, call, folding)
    data = archive(
        *(folder("top"), folder("top/etc"), file("top/etc/a", b"first")),
        *(folder("top/ETC"), file("top/ETC/b"), file("top/etc/A", b"second")),
        hard_link("top/twin", "top/etc/A"),
    )
    left_out = unpack(tmp_path / "saved", data)
    assert list(left_out) == ["top/ETC", "top/ETC/b", "top/etc/A", "top/twin"]
    assert "letter case" in left_out["top/ETC"]
    assert [one.read_text() for one in (tmp_path / "saved/etc").iterdir()] == ["first"]


def test_what_is_too_long_or_too_deep_is_left_out_and_the_rest_is_saved(tmp_path):
    long = "top/" + "語" * 255
    deep = ["top" + "/d" * depth for depth in range(1, MAX_DEPTH + 2)]
    data = archive(folder("top"), file(long), *map(folder, deep), file("top/last"))
    assert list(unpack(tmp_path / "saved", data)) == [long, deep[-1]]
    assert (tmp_path / "saved/last").read_text() == "guest"


WHOLE = archive(folder("top", mode=0o500), file("top/a", bytes(2000)), file("top/b"))


@pytest.mark.parametrize(
    "data",
    [b"", WHOLE[:512], WHOLE[:1500], WHOLE[:3072], WHOLE[:3072] + b"?" * 1024, bytes(1024)],
    ids=["nothing", "one entry", "in a file", "between files", "bad header", "no entry"],
)
def test_a_damaged_archive_leaves_nothing(tmp_path, data):
    with pytest.raises(DamagedArchiveError):
        unpack(tmp_path / "saved", data)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("failure", [OSError(errno.ENOSPC, "full"), KeyboardInterrupt()])
def test_a_failure_after_the_last_entry_leaves_the_former_file(tmp_path, failure):
    def blocks():
        yield archive(file("top"))
        raise failure

    (tmp_path / "saved").write_text("former")
    with pytest.raises(type(failure)):
        unpack(tmp_path / "saved", blocks(), overwrite=True)
    assert [one.read_text() for one in tmp_path.iterdir()] == ["former"]


@pytest.mark.parametrize("top", [file("top"), folder("top"), link("top", "a")])
def test_a_name_that_is_taken_during_the_download_is_not_replaced(tmp_path, top):
    def blocks():
        yield archive(top)
        (tmp_path / "saved").write_text("another's")

    with pytest.raises(FileExistsError):
        unpack(tmp_path / "saved", blocks())
    assert [one.read_text() for one in tmp_path.iterdir()] == ["another's"]


def test_overwriting_replaces_a_link_and_not_its_target(tmp_path):
    (tmp_path / "secret").write_text("host")
    (tmp_path / "saved").symlink_to("secret")
    unpack(tmp_path / "saved", archive(file("top")), overwrite=True)
    assert [(tmp_path / name).read_text() for name in ("saved", "secret")] == ["guest", "host"]


def test_exchanging_the_staging_folder_for_a_link_does_not_redirect_the_download(tmp_path):
    (tmp_path / "outside").mkdir()

    def blocks():
        yield WHOLE[:512]
        [staging] = tmp_path.glob(".*.part")
        shutil.copytree(staging, tmp_path / "outside", dirs_exist_ok=True)
        staging.rename(tmp_path / "moved")
        staging.symlink_to("outside")
        yield WHOLE[512:]

    unpack(tmp_path / "saved", blocks())
    assert [one.name for one in (tmp_path / "outside").rglob("*")] == ["download"]
    assert (tmp_path / "saved/b").read_text() == "guest"


def test_memory_grows_neither_with_the_size_nor_with_the_entries(tmp_path):
    def blocks():
        yield folder("top")[0].tobuf()
        for number in range(3000):
            yield folder(f"top/{number}")[0].tobuf()
        yield file("top/large", size=32 << 20)[0].tobuf()
        yield from (bytes(1 << 16) for _ in range(512))
        yield bytes(1024)

    tracemalloc.start()
    try:
        unpack(tmp_path / "saved", blocks())
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (tmp_path / "saved/large").stat().st_size == 32 << 20
    assert peak_bytes < 700_000

"""``ceph_copy.py CONFIG POOL DIRECTORY``: copy a Ceph pool's volumes to raw files, for each line of input.

Runs on the system's Python, which has Ceph's bindings. The checks then read the pool like any other.
"""

import json
import sys
from pathlib import Path

import rados
import rbd

PIECE_BYTES = 64 * 1024


def copy_sparsely(image, path: Path) -> None:
    extents = []
    image.diff_iterate(
        0, image.size(), None, lambda *extent: extents.append(extent), whole_object=True
    )
    with path.open("wb") as file:
        file.truncate(image.size())
        for extent_start, length, _ in extents:
            data = image.read(extent_start, length)
            for start in range(0, length, PIECE_BYTES):
                piece = data[start : start + PIECE_BYTES]
                if piece != bytes(len(piece)):
                    file.seek(extent_start + start)
                    file.write(piece)


def copy_volumes(pool, directory: Path) -> None:
    with rados.ReadOpCtx() as read:
        keys, _ = pool.get_omap_vals(read, "", "", 1024)
        pool.operate_read_op(read, "novacron.index")
        index = dict(keys)
    assert len(index) < 1024, "the index is longer than one answer of Ceph"
    stale = {path for path in directory.rglob("*") if path.is_file()}
    for name, text in index.items():
        is_volume = name.startswith(("machines/", "images/", "trash/"))
        if is_volume and (entry := json.loads(text))["image"]:
            file = directory / name
            file.parent.mkdir(parents=True, exist_ok=True)
            with rbd.Image(pool, entry["image"], entry["snapshot"] or None, True) as image:
                copy_sparsely(image, file)
            stale.discard(file)
    for file in stale:
        file.unlink()


if __name__ == "__main__":
    config, pool_name, target = sys.argv[1:]
    with rados.Rados(conffile=config) as cluster, cluster.open_ioctx(pool_name) as opened:
        for _ in sys.stdin:
            copy_volumes(opened, Path(target))
            print("copied", flush=True)

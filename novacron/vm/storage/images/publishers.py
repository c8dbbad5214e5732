"""The catalog of published images: from a name such as ``debian/13`` to a URL and its checksums."""

from __future__ import annotations

import re
from pathlib import Path

import trio

from novacron.parsing.text import decode, format_size
from novacron.record import Record
from novacron.units import KIB, MIB
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.storage.images.download import download, parse
from novacron.vm.storage.images.names import CATALOG_NAME, file_name_of
from novacron.vm.storage.images.sums import read_checksum
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools

SHIPPED = Path(__file__).with_name("publishers.yaml")
MAX_CATALOG_BYTES = 256 * KIB
MAX_SUMS_BYTES = MIB


class PublishedImage(Record):
    url: str
    checksum: str  # a digest, or the URL of a list that has it


async def load(extension: Path | None) -> dict[str, PublishedImage]:
    """Return the shipped entries, overridden by those in *extension*. Raises VmInvalidError."""
    entries: dict[str, PublishedImage] = {}
    for path in filter(None, (SHIPPED, extension)):
        entries |= await trio.to_thread.run_sync(_read_catalog, path)
    return entries


async def find(name: str, extension: Path | None) -> PublishedImage:
    """Return one entry. Raises VmNotFoundError or VmInvalidError."""
    entries, name = await load(extension), name.lower()
    if name in entries:
        return entries[name]
    similar = ", ".join(one for one in entries if one.startswith(name.partition("/")[0]))
    raise VmNotFoundError(
        f"there is no image {name} in the catalog",
        remedy=f"use one of: {similar}" if similar else "see `novacron image catalog`",
        missing="image",
    )


async def fetch_checksum(pools: Pools, pool: Pool, entry: PublishedImage) -> str:
    """Return the digest that the publisher lists for an image now. Raises VmError."""
    if "://" not in entry.checksum:
        return entry.checksum
    return await download_checksum(pools, pool, entry.checksum, file_name_of(entry.url))


async def download_checksum(pools: Pools, pool: Pool, url: str, file_name: str) -> str:
    """Return the digest for *file_name* in the list at *url*. Raises VmError."""

    def check_size(done_bytes: int, _: int) -> None:
        if done_bytes > MAX_SUMS_BYTES:
            raise VmInvalidError(
                f"cannot download {parse(url).display}",
                why=f"the checksum file exceeds {format_size(MAX_SUMS_BYTES)}",
                remedy="give the URL of the list of checksums, such as SHA256SUMS",
            )

    path = trio.Path((await download(pools, pool, url, progress=check_size)).path)
    try:
        content = await path.read_bytes()
        return await trio.to_thread.run_sync(read_checksum, content, file_name)
    finally:
        with trio.CancelScope(shield=True):
            await path.unlink()


def _read_catalog(path: Path) -> dict[str, PublishedImage]:
    import yaml

    try:
        with open(path, "rb") as file:
            data = file.read(MAX_CATALOG_BYTES + 1)
        if len(data) > MAX_CATALOG_BYTES:
            raise ValueError(f"the file exceeds {format_size(MAX_CATALOG_BYTES)}")
        # This loader leaves every value a string, even a digest without letters.
        document = yaml.load(decode(data), yaml.BaseLoader) or {}
        if not isinstance(document, dict):
            raise ValueError("expected a mapping of names")
        return {name.lower(): _read_entry(name, entry) for name, entry in document.items()}
    except OSError as exc:
        why = exc.strerror or str(exc)
    except (yaml.YAMLError, RecursionError) as exc:
        mark = getattr(exc, "problem_mark", None)  # The line itself may hold a password.
        why = f"invalid YAML in line {mark.line + 1}" if mark else "invalid YAML"
    except ValueError as exc:
        why = str(exc)
    raise VmInvalidError(
        f"cannot read the image catalog {path}",
        why=why,
        remedy="write each entry as NAME/VERSION: {url: URL, checksum: URL or digest}",
        key="vm.image_catalog",
    )


def _read_entry(name: str, entry: object) -> PublishedImage:
    if not re.fullmatch(CATALOG_NAME, name):
        raise ValueError(f"{name[:80]!r} is not a name such as debian/13")
    match entry:
        case {"url": str(url), "checksum": str(checksum), **others} if not others:
            try:
                parse(url)
                if "://" not in checksum:
                    return PublishedImage(url, read_checksum(checksum))
                parse(checksum)
                return PublishedImage(url, checksum)
            except VmInvalidError as exc:
                raise ValueError(f"{name}: {exc.why}") from None
    raise ValueError(f"{name} must have exactly the keys url and checksum")

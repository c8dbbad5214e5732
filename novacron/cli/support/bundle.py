"""Gathers a support bundle. Parts are listed, so that nothing gets in by lying in a directory."""

from __future__ import annotations

import argparse
import io
import json
import os
import platform
import shutil
import tarfile
import time
from importlib.metadata import distributions
from pathlib import Path
from typing import Any

from novacron import __version__
from novacron.cli.client import client_for
from novacron.cli.client_errors import NodeBusyError, NodeUnreachableError
from novacron.cli.context_file import LOCAL, chosen
from novacron.cli.support.scrubbing import scrub, scrub_file, scrub_lines
from novacron.config.errors import ConfigInvalidError
from novacron.config.options import find_data_directory, load_beside_node
from novacron.errors import ApiError, InvalidError, NovaCronError
from novacron.text import readable

ASKED = (
    "status",
    "version",
    "components",
    "health",
    "environment",
    "configuration",
    "boot",
    "peers",
    "mode",
    "dwcp",
    "links",
    "models",
    "alerts",
    "transfers",
    "cluster",
    "cluster/nodes",
    "node/capacity",
    "vms",
    "images",
    "pools",
    "replicas",
    "tasks?state=all",
    "events?after=0",
)
MIB = 2**20
FILES = {
    "boot/reports/*.json": 4 * MIB,
    "log/novacron.log": 8 * MIB,
    "log/novacron.log.1": 2 * MIB,
    "log/etcd.log": MIB,
    "vm/launcher.log": MIB,
    "vm/run/*/qemu.log": MIB // 16,
}
"""Below the data directory, and the bytes that are taken from the end of each."""


class BundleError(ApiError, InvalidError):
    """No support bundle can be made."""

    code = "cli.bundle"


class Bundle:
    """Files without secrets, and why others are missing."""

    def __init__(self) -> None:
        self.files: dict[str, str] = {}
        self.missing: dict[str, str] = {}
        self.cut_short = False
        """Whether the node went away after it had begun to answer."""

    def add(self, name: str, content: Any) -> None:
        self.files[name] = json.dumps(scrub(content), indent=2) + "\n"

    def add_file(self, name: str, path: Path, most: int) -> None:
        try:
            # A link could lead to a secret of the node's.
            with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
                start = file.seek(max(0, file.seek(0, os.SEEK_END) - most))
                text = file.read(most).decode(errors="replace")
        except OSError as exc:
            self.lacks(name, exc)
            return
        if start:
            # Half a line may begin with half a secret, which nothing would recognise.
            text = text.partition("\n")[2]
            self.missing[f"the beginning of {name}"] = f"the last {readable(most)} are taken"
        self.files[name] = scrub_file(text) if name.endswith(".json") else scrub_lines(text)

    def lacks(self, part: str, error: NovaCronError | OSError) -> None:
        if isinstance(error, ConfigInvalidError):
            # Places alone: the messages quote the file.
            places = (f"{one.source} {one.key}".strip() for one in error.problems)
            why = f"{error.what}, at {'; '.join(places)}"
        else:
            why = str(error) if isinstance(error, OSError) else f"{error.what}: {error.why}"
        self.missing[part] = scrub(why)

    def manifest(self) -> dict[str, Any]:
        return {"files": sorted(self.files), "missing": self.missing}

    def write(self, path: Path, folder: str) -> None:
        """As a new archive that its owner alone may read. Raises BundleError."""
        files = {"manifest.json": json.dumps(self.manifest(), indent=2), **self.files}
        made = False
        try:
            path.touch(0o600, exist_ok=False)
            made = True
            with tarfile.open(path, "w:gz") as archive:
                for name, text in files.items():
                    content = text.encode()
                    member = tarfile.TarInfo(f"{folder}/{name}")
                    member.size, member.mtime, member.mode = len(content), int(time.time()), 0o600
                    archive.addfile(member, io.BytesIO(content))
        except OSError as exc:
            if made:
                path.unlink(missing_ok=True)
            raise BundleError(
                f"cannot write the bundle to {path}",
                why=exc.strerror or str(exc),
                remedy="name another file with --output",
            ) from exc


def gather(args: argparse.Namespace) -> Bundle:
    """All that can be had of the node that *args* mean. Raises BundleError: that is nothing."""
    bundle = Bundle()
    _ask(bundle, args)
    if args.address or chosen(args) != LOCAL:
        bundle.missing["logs"] = "they are on the node's host: run this there"
    else:
        _read(bundle, args)
    if not bundle.files:
        raise BundleError(
            "found nothing of a node",
            why="\n".join(dict.fromkeys(bundle.missing.values())),
            remedy="run this with sudo, and name its directory with --data-dir",
        )
    bundle.add(
        "versions.json",
        {
            "novacron": __version__,
            "python": platform.python_version(),
            "system": platform.platform(),
            "packages": sorted({f"{one.name} {one.version}" for one in distributions()}),
        },
    )
    return bundle


def _ask(bundle: Bundle, args: argparse.Namespace) -> None:
    try:
        client = client_for(args)
        client.get("whoami")
    except NovaCronError as exc:
        bundle.lacks("the node's answers", exc)
        return
    for path in ASKED:
        name = f"node/{path.partition('?')[0].replace('/', '-')}.json"
        try:
            bundle.add(name, client.get(path))
        except ApiError as exc:
            bundle.lacks(name, exc)
            if isinstance(exc, NodeUnreachableError) and not isinstance(exc, NodeBusyError):
                bundle.cut_short = True


def _read(bundle: Bundle, args: argparse.Namespace) -> None:
    root = find_data_directory(args, os.environ)
    try:
        entries = sorted(os.listdir(root))
        disk = shutil.disk_usage(root)._asdict()
        bundle.add(
            "host.json",
            {
                "data_dir": str(root),
                "entries": entries,
                "disk_bytes": disk,
                "load": os.getloadavg(),
            },
        )
        for pattern, most in FILES.items():
            for path in sorted(root.glob(pattern)):
                bundle.add_file(str(path.relative_to(root)), path, most)
    except OSError as exc:
        bundle.lacks("logs and reports", exc)
        return
    if "log/novacron.log" not in bundle.files:
        bundle.missing.setdefault("log/novacron.log", "there is none; see journalctl -u novacron")
    try:
        bundle.add("configuration.json", load_beside_node(args).redacted())
    except NovaCronError as exc:
        bundle.lacks("configuration.json", exc)

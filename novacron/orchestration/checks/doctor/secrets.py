"""Checks that no backup password, S3 key or Ceph key is stored on this node without encryption."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import trio

from novacron.cluster.state.sealing.clear_text import clear_records, files_with_clear_text
from novacron.data_directory import DataDirectory
from novacron.orchestration.checks.doctor.findings import Finding, ok, warning
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.storage.ceph.key_files import find_key_files

MAX_LISTED: Final = 5


async def check_secrets(context: NodeContext) -> Finding:
    data, collections = context.data, context.cluster.started
    if collections is not None and (records := clear_records(collections.records())):
        secrets = context.cluster.started_secrets
        awaited = "" if secrets.is_enabled else ", ".join(secrets.awaited_nodes)
        return warning(
            "secrets.unencrypted",
            f"the secrets of {_listed(records)} are stored unencrypted"
            + (awaited and f", until these nodes are up and upgraded: {awaited}"),
            "they are encrypted once all nodes run this release and there is a quorum",
            "novacron nodes",
        )
    started = context.state.started_secrets if context.state is not None else None
    if started is not None and started.is_half_scrubbed and not started.is_scrubbing:
        return warning(
            "secrets.scrub_interrupted",
            "a scrub of etcd's files was interrupted, so etcd writes a snapshot every few seconds",
            "run it again",
            "novacron cluster scrub",
        )
    try:
        saved, configs = await trio.to_thread.run_sync(find_key_files, data)
        files = configs + await files_with_clear_text([data.state, data.quarantine_area, *saved])
    except OSError as exc:
        return warning(
            "secrets.unchecked",
            f"cannot search {data.root} for unencrypted secrets: {exc}",
            "give the node's user the right to read it",
        )
    if files:
        names = [str(one.relative_to(data.root)) for one in files]
        return warning(
            "secrets.clear_text",
            f"unencrypted backup or Ceph secrets remain in {data.root}: {_listed(names)}",
            _remedy(context, files),
            *(["novacron cluster scrub"] if any(_is_etcds(data, one) for one in files) else []),
        )
    external = context.state is not None and context.state.uses_external_etcd
    return ok(
        "no backup or Ceph secret is stored unencrypted on this node"
        + ("; the external etcd was not searched" if external else "")
    )


def _is_etcds(data: DataDirectory, file: Path) -> bool:
    return file.is_relative_to(data.state / "etcd")


def _remedy(context: NodeContext, files: Sequence[Path]) -> str:
    data, remedies = context.data, []
    if any(_is_etcds(data, one) for one in files):
        remedies.append("scrub etcd's files, on one node after another, voters first")
    if any(one.parent == data.state for one in files):
        eraser = context.state.eraser if context.state is not None else None
        if eraser is not None:
            eraser.search_soon()
        obstacle = f" ({eraser.obstacle})" if eraser is not None and eraser.obstacle else ""
        remedies.append(
            f"the node erases those directly in state/ once all nodes are upgraded{obstacle}"
        )
    if any(one.is_relative_to(data.quarantine_area) for one in files):
        remedies.append("delete those in quarantine/ when you no longer need them")
    if any(one.is_relative_to(data.root / "vm") for one in files):
        remedies.append("restart the node to erase those in vm/")
    return "; ".join(remedies)


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - MAX_LISTED} more" if len(names) > MAX_LISTED else ""
    return ", ".join(names[:MAX_LISTED]) + more

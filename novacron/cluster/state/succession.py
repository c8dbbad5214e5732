"""Decides which of two voter lists wins, and stores the copy that outlives ``state/``.

Epochs are timestamps, so a state that a restored node bootstraps by mistake has the highest. Each
list therefore names the earlier states that it replaces, and loses to any that it does not name.
"""

from __future__ import annotations

import json
import logging
from pathlib import Path

from novacron.cluster.state.engine import next_epoch
from novacron.cluster.state.messages import VoterSet, decode_voter_list
from novacron.cluster.state.store import Revision
from novacron.durable import make_directory, write_durably
from novacron.errors import NovaCronError

logger = logging.getLogger("novacron.state")


def supersedes(offered: VoterSet, known: VoterSet | None) -> bool:
    """Return whether the *offered* voter list should replace the *known* one."""
    if known is None:
        return True
    if same_store(offered, known):
        return offered[:2] > known[:2]
    # Two nodes may bootstrap in the same second; all nodes must then prefer the same state.
    if (offered.origin_epoch, offered.nodes) > (known.origin_epoch, known.nodes):
        return _list_replaces_earlier_state(offered, known)
    return not _list_replaces_earlier_state(known, offered)


def same_store(one: VoterSet, other: VoterSet) -> bool:
    """Return whether two voter lists describe the same state file or etcd cluster."""
    if one.engine == other.engine == "embedded" and one.nodes != other.nodes:
        return False
    return one.epoch == other.epoch or one.origin_epoch == other.origin_epoch


def _list_replaces_earlier_state(later: VoterSet, earlier: VoterSet) -> bool:
    """Return whether voter list *later* declares that it replaces the state of *earlier*."""
    if not earlier.origin and (earlier.engine, later.engine) == ("embedded", "etcd"):
        # An older release has relayed the file's list without its origin.
        return True
    # Lists from older releases have no origin, and replace everything before them.
    return not later.origin or later.replaces_from <= earlier.origin_epoch <= later.replaces_until


def initial_list(file_epoch: int, node: str) -> VoterSet:
    """Return a new cluster's first voter list: *node* alone, with the embedded state."""
    origin = next_epoch(file_epoch)
    return VoterSet(file_epoch, 0, "embedded", (node,), (), origin, origin, origin)


def recovered_list(epoch: int, engine: str, node: str) -> VoterSet:
    """Return the voter list after a recovery, which replaces all earlier ones."""
    return VoterSet(epoch, 0, engine, (node,), (), epoch, 0, epoch)


def next_list(
    known: VoterSet | None, revision: Revision, nodes: tuple[str, ...], copies: tuple[str, ...]
) -> VoterSet:
    """Return the voter list that the leader publishes after *known*."""
    plain = VoterSet(revision.epoch, revision.number, "etcd", nodes, copies)
    if known is None:
        return plain
    return plain._replace(
        origin=known.origin_epoch if known.engine == "etcd" else revision.epoch,
        replaces_from=known.replaces_from,
        replaces_until=known.replaces_until
        if known.engine == "etcd" and known.origin
        else known.origin_epoch,
    )


def outdates_etcd(offered: VoterSet, known: VoterSet, node: str) -> bool:
    """Return whether the *offered* voter list makes the etcd data of *node* obsolete."""
    if not same_store(offered, known):
        # A leader of an older release publishes no origin after `cluster restore`.
        return bool(offered.origin) or node not in (*offered.nodes, *offered.copies)
    # Only a sole voter can change the membership; if it missed a change, it is from a backup.
    return known.nodes == (node,) and (len(offered.nodes) > 2 or node not in offered.nodes)


def load(path: Path) -> tuple[str, VoterSet | None]:
    """Read the cluster hash and voter list; the list is None if missing or corrupt. Blocks."""
    try:
        body = json.loads(path.read_bytes())
        return str(body["cluster"]), decode_voter_list(body["keepers"])
    except FileNotFoundError:
        return "", None
    except (OSError, ValueError, KeyError, TypeError, NovaCronError) as exc:
        logger.warning("ignoring the unreadable voter list %s: %s", path, exc)
        return "", None


def save(path: Path, cluster: str, voter_set: VoterSet) -> None:
    """Durably write the cluster hash and voter list. Blocks. Raises OSError."""
    make_directory(path.parent)
    write_durably(path, json.dumps({"cluster": cluster, "keepers": voter_set._asdict()}).encode())

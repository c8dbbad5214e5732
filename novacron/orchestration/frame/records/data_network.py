"""The record that names the cluster's network for migrations, replicas and transfers."""

from __future__ import annotations

from typing import Final

from pydantic import IPvAnyNetwork

from novacron.cluster.collections.collection import (
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.tasks import conditions


class DataNetwork(SharedRecord):
    subnet: IPvAnyNetwork


def _restore(restore: Restore, key: str, record: DataNetwork) -> Decision:
    return Decision(record, Note(f"the data network {record.subnet}"))


DATA_NETWORK: Final = Collection("data-network", DataNetwork, Saved(_restore))
KEY: Final = "cluster"


def named_network(cluster: ClusterRecords) -> str:
    """Return the data network in CIDR notation, or an empty string."""
    record = cluster.view(DATA_NETWORK).get(KEY)
    return "" if record is None else str(record.subnet)


async def name_network(cluster: ClusterRecords, subnet: str) -> None:
    """Store *subnet* as the data network, or none if it is empty. Raises StateError."""
    record = DataNetwork.model_validate({"subnet": subnet}) if subnet else None

    def replace(old: DataNetwork | None) -> DataNetwork | None:
        conditions.check("data network", "" if old is None else old.subnet)
        return record

    if record is not None or cluster.is_in_cluster:
        await (await cluster.start()).update(DATA_NETWORK, KEY, replace)
    else:
        replace(None)

"""Tries an alert receiver of the cluster from every node, without sending an alert."""

from __future__ import annotations

from typing import Final

from novacron.cluster.state.component import StateComponent
from novacron.config.schema import MonitoringSettings
from novacron.errors import NovaCronError
from novacron.log.redaction import mask
from novacron.monitoring.alerts.cluster_receivers import ClusterReceivers
from novacron.monitoring.delivery import DeliveryError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peer_calls import PeerCall
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.frame.setting_trials import SettingTrials, Trial, TrySetting

TRY_RECEIVER: Final = PeerCall("alert.try", TrySetting, Trial)


def receiver_trials(
    peers: Peers, state: StateComponent | None, settings: MonitoringSettings, node: str
) -> SettingTrials:
    """Serve the trials of this *node*. One whose alerts are turned off needs no receiver."""

    async def try_here(name: str) -> None:
        if not settings.alerts.enabled:
            return
        try:
            await ClusterReceivers(ClusterRecords(state), settings, node, {}).probe(name)
        except NovaCronError as exc:
            # It may quote a server that repeats what it was sent.
            raise DeliveryError(mask(exc.what), why=mask(exc.why), remedy=exc.remedy) from exc

    return SettingTrials(peers, TRY_RECEIVER, try_here)

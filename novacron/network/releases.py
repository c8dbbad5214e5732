"""Tells a peer that is starting from one whose release lacks a method, by what its Hello states.

Releases without FEATURE_STARTING answer "unknown method" until they have registered a handler, which
is seconds after their READY. They all call themselves 0.1.0, but each offers other feature bits.
"""

from __future__ import annotations

from typing import Final

from novacron.protocol.codes import FEATURE_LZ4, FEATURE_STARTING, FEATURE_TRACES


def _methods(**by_prefix: str) -> frozenset[str]:
    return frozenset(
        f"{prefix}.{name}" for prefix, names in by_prefix.items() for name in names.split()
    )


# These describe released programs, so they never change.
_METHODS_OF_CA96932B: Final = _methods(
    amst="link close rdma dictionaries begin entries dedup blocks have start drop skipped finish "
    "end pause control pull stream",
    cache="changed",
    host="read",
    image="send",
    operation="call stream",
    peers="members in_use rest",
    replica="begin find drop",
    state="about read write watch gossip rest seat",
    trust="state crl authority sign roots report",
    vm="offer prepare take found leaving withdraw room return",
)
_METHODS_OF_3012F1F5: Final = _METHODS_OF_CA96932B | _methods(
    amst="lane",
    gateway="prepare import activate hand_over",
    host="versions",
    image="hold release",
    network="survey echo",
    peers="probe",
    pool="identity probe",
    trust="holder key issued",
    vm="spec_version bitmaps bitmaps.fetch history console_log obstacles",
)


def unknown_means_starting(features: int, method: str) -> bool:
    """Return whether a peer with these *features* has *method*, though it calls it unknown."""
    if features & FEATURE_STARTING:
        return False
    if features & FEATURE_LZ4:
        return method in _METHODS_OF_3012F1F5
    return bool(features & FEATURE_TRACES) and method in _METHODS_OF_CA96932B

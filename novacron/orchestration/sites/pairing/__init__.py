"""Pairs this cluster with other sites, and carries the calls and streams between them.

Begin with ``administration.py`` for the commands, or with ``site_peers.py`` for what other features
use. The record of a pairing is in ``frame/records/pairings.py``.
"""

"""Derives all that is random in a simulation from its seed."""

from __future__ import annotations

import os
import random
import tempfile


class Entropy:
    def __init__(self, seed):
        self._seed = seed
        self._streams = {}

    def stream(self, purpose):
        """Return the generator of one purpose, so that a draw more for it shifts no other's."""
        if purpose not in self._streams:
            self._streams[purpose] = random.Random(f"{self._seed}/{purpose}")
        return self._streams[purpose]

    def install(self):
        """Seed ``os.urandom``, and with it ``uuid`` and ``secrets``, and each unseeded generator."""
        system, seed = self.stream("system"), random.Random.seed

        def seed_from_stream(generator, value=None, version=2):
            seed(generator, system.getrandbits(64) if value is None else value, version)

        os.urandom = random._urandom = system.randbytes
        random.Random.seed = seed_from_stream
        random.seed(system.getrandbits(64))
        tempfile._name_sequence = None

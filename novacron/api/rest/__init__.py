"""The REST API. A call passes through ``probes``, ``gate``, ``router`` and ``validation``."""

"""The operations as REST. A call passes ``probes``, ``gate``, ``router`` and ``validation``."""

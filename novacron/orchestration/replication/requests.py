"""Request models for replicas."""

from pydantic import Field

from novacron.orchestration.requests import Name, Reference, Request


class OfReplica(Request):
    replica: Reference = Field(description="Name or id of the replicated VM.")


class CloneReplica(OfReplica):
    name: Name = Field(description="The new VM's name.")

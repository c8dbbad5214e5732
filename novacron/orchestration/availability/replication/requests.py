"""Request models for replicas."""

from pydantic import Field

from novacron.orchestration.frame.requests import FullName, Reference, Request


class OfReplica(Request):
    replica: Reference = Field(description="Name or id of the replicated VM.")


class CloneReplica(OfReplica):
    name: FullName = Field(description="The new VM's name.")

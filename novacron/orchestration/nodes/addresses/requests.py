"""Request models for the second address and the data network."""

from pydantic import Field

from novacron.orchestration.frame.requests import Request


class SetSecondAddress(Request):
    """Add or change a node's second address."""

    address: str = Field(
        min_length=1, max_length=100, description="An IP address that the node's host has."
    )
    force: bool = Field(False, description="Set the second address even if peers cannot reach it.")


class SetDataNetwork(Request):
    """Name the network for migrations, replicas and transfers."""

    subnet: str = Field(
        min_length=1, max_length=100, description="The data network, such as 10.0.1.0/24."
    )

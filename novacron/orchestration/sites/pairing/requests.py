"""Request models for pairings."""

from typing import Annotated, Final

from pydantic import AfterValidator, Field

from novacron.orchestration.frame.requests import FullName, Name, Request
from novacron.orchestration.sites.pairing.tokens import MAX_TOKEN_CHARS
from novacron.parsing.address import is_wildcard, join_address, split_address
from novacron.parsing.project_names import PROJECT_PATTERN

DEFAULT_PORT: Final = 7405
MAX_ADDRESSES: Final = 8
_TEN_YEARS: Final = 10 * 365 * 86_400


def _normalize_address(text: str) -> str:
    host, port = split_address(text.strip().lower(), default_port=DEFAULT_PORT)
    if is_wildcard(host) or not all(one.isalnum() or one in "._:%-" for one in host):
        raise ValueError(f"{text!r} is not an address that can be dialled; use host:port")
    return join_address(host, port)


SiteName = Annotated[str, Field(pattern=r"^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")]
Address = Annotated[
    str,
    Field(max_length=260, json_schema_extra={"format": "host-port"}),
    AfterValidator(_normalize_address),
]


class OfSite(Request):
    site: str = Field(min_length=1, max_length=64, description="The site's name.")


class GrantChanges(Request):
    """What the other site may do here. Null: the default, or what it was."""

    storage_bytes: int | None = Field(
        None, ge=0, lt=2**63, description="Space for its copies. The default, 0, allows none."
    )
    pools: tuple[Name, ...] | None = Field(
        None, max_length=64, description="Pools for its copies. Empty: only the default pool."
    )
    networks: tuple[FullName, ...] | None = Field(
        None, max_length=256, description="Networks that its VMs may join. Empty: none."
    )
    projects: tuple[Annotated[str, Field(pattern=PROJECT_PATTERN)], ...] | None = Field(
        None, max_length=256, description="Projects here that its VMs may enter. Empty: none."
    )
    may_start: bool | None = Field(None, description="Whether it may start VMs here.")
    min_history_seconds: int | None = Field(
        None,
        ge=0,
        le=_TEN_YEARS,
        description="It cannot shorten the history below this. The default is one day.",
    )


class NewSite(GrantChanges):
    name: SiteName = Field(description="What this cluster calls the other site.")
    again: bool = Field(
        False, description="Pair again under a name that is in use, keeping its grants and copies."
    )


class AddSite(NewSite):
    advertise: tuple[Address, ...] = Field(
        (),
        max_length=MAX_ADDRESSES,
        description="Where the other site reaches this one. Empty: at the nodes' own addresses.",
    )
    ttl_seconds: float = Field(
        86_400, ge=1, le=30 * 86_400, description="Seconds until the token expires."
    )


class JoinSite(NewSite):
    token: str = Field(
        max_length=MAX_TOKEN_CHARS, repr=False, description="The other site's token of `site.add`."
    )
    addresses: tuple[Address, ...] = Field(
        (),
        max_length=MAX_ADDRESSES,
        description="Where to dial the other site. Empty: at the token's addresses.",
    )


class EditSite(OfSite, GrantChanges):
    addresses: tuple[Address, ...] | None = Field(
        None, max_length=MAX_ADDRESSES, description="Where to dial it; replaces the list."
    )
    listens: bool | None = Field(None, description="Whether it may dial this cluster.")

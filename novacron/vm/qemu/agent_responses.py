"""The responses of the QEMU guest agent. Imported at their first use, to spare the boot."""

from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter

_Counter = Annotated[int, Field(ge=0, lt=2**64)]
_Number = Annotated[int, Field(ge=-(2**32), le=2**32)]


class _Response(BaseModel):
    model_config = ConfigDict(strict=True, defer_build=True)


class _Address(_Response):
    # Windows appends the scope to a link-local address.
    text: str = Field(alias="ip-address", pattern=r"^[0-9A-Fa-f:.]{2,45}(%[0-9A-Za-z._-]{1,32})?$")
    prefix: int | None = None


class _Statistics(_Response):
    rx_bytes: _Counter = Field(default=0, alias="rx-bytes")
    tx_bytes: _Counter = Field(default=0, alias="tx-bytes")


class _Nic(_Response):
    name: str = Field(max_length=256)
    mac: str = Field(default="", alias="hardware-address", max_length=256)
    addresses: list[_Address] = Field(default_factory=list, alias="ip-addresses")
    statistics: _Statistics = Field(default_factory=_Statistics)


class ExecStarted(_Response):
    pid: _Number


class ExecStatus(_Response):
    exited: bool
    exitcode: _Number | None = None
    signal: _Number = 0
    stdout: str = Field(default="", alias="out-data")
    stderr: str = Field(default="", alias="err-data")
    stdout_truncated: bool = Field(default=False, alias="out-truncated")
    stderr_truncated: bool = Field(default=False, alias="err-truncated")


class _Vcpu(_Response):
    id: _Number = Field(alias="logical-id")
    online: bool


class _MemoryBlock(_Response):
    index: _Counter = Field(alias="phys-index")
    online: bool


class _BlockInfo(_Response):
    size: int = Field(ge=2**20, le=2**40)


class _FileChunk(_Response):
    data: str = Field(alias="buf-b64")


NICS = TypeAdapter(list[_Nic], config=ConfigDict(defer_build=True))
VCPUS = TypeAdapter(list[_Vcpu], config=ConfigDict(defer_build=True))
MEMORY_BLOCKS = TypeAdapter(list[_MemoryBlock], config=ConfigDict(defer_build=True))
FILE_HANDLE = TypeAdapter(int, config=ConfigDict(defer_build=True))
FILE_CHUNK = TypeAdapter(_FileChunk)
BLOCK_INFO = TypeAdapter(_BlockInfo)

"""The errors of message compression and its dictionaries."""

from __future__ import annotations

from typing import ClassVar

from novacron.errors import DwcpError, InvalidError, RemoteProtocolError, UnavailableError


class CodedMessageError(DwcpError, RemoteProtocolError):
    """A compressed message is invalid."""

    code: ClassVar[str] = "dwcp.coded_message"


class DictionaryError(DwcpError, UnavailableError):
    """A compression dictionary is unusable, so messages are sent without it."""

    code: ClassVar[str] = "dwcp.dictionary"


class TrainingError(DwcpError, InvalidError):
    """A dictionary cannot be trained from the given messages."""

    code: ClassVar[str] = "dwcp.training"

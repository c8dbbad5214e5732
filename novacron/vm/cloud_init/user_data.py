"""Reads and validates the user data that an operator gives to cloud-init."""

from __future__ import annotations

import email
import gzip
import io
import re
import zlib

from novacron.units import MIB
from novacron.vm.cloud_init.text_files import read_text
from novacron.vm.errors import VmInvalidError

MAX_DEPTH = 100
MAX_USER_DATA_BYTES = MIB
CONTENT_TYPES = {
    "#cloud-config-archive": "text/cloud-config-archive",
    "#cloud-config-jsonp": "text/cloud-config-jsonp",
    "#cloud-config": "text/cloud-config",
    "#cloud-boothook": "text/cloud-boothook",
    "#include-once": "text/x-include-once-url",
    "#include": "text/x-include-url",
    "#part-handler": "text/part-handler",
    "## template: jinja": "text/jinja2",
    "#!": "text/x-shellscript",
}
"""Content type by first line. Of two overlapping prefixes, the longer comes first."""
_WINDOWS_HEADER = re.compile(
    r"\s*(?:(#ps1(?:_sysnative|_x86)?|rem[ \t]+cmd)(?!\S)|(?-i:(<powershell>|<script>)))",
    re.IGNORECASE,
)


def check_user_data(data: bytes | str) -> str:
    """Validate cloud-init user data and return it as normalised text, possibly empty.

    Raises VmInvalidError: cloud-init would silently ignore the data, or it is too large.
    """
    text = decode_user_data(data)
    if not text.strip():
        return ""
    if windows_header_of(text):
        raise _user_data_error(
            "it is a script for Windows, which cloud-init does not run",
            "create the VM with --os windows",
        )
    # cloud-init only checks the first line, and people put comments above it.
    text = re.sub(r"\A(?:[ \t]*\n|# .*\n|---[ \t]*\n)+(?=#cloud-config)", "", text, flags=re.I)
    text = text.strip("\n") + "\n"
    # Python's email package can write a mailbox's "From" line before the headers.
    text = re.sub(r"\AFrom .*\n(?=[\w-]+:)", "", text)
    kind = content_type_of(text)
    if not kind:
        first = text.split("\n", 1)[0][:40]
        remedy = "start the data with the line #cloud-config, #!/bin/sh for a script, or #ps1_sysnative for PowerShell under --os windows"
        raise _user_data_error(f"cloud-init does not recognise the first line {first!r}", remedy)
    if kind == "multipart":
        _validate_mime(text)
    elif kind == "text/cloud-config" and not isinstance(load_yaml(text), dict):
        raise _user_data_error(
            "the cloud-config is not a YAML mapping", "use keys like `packages: [vim]`"
        )
    return text


def decode_user_data(data: bytes | str) -> str:
    """Return the text of user data, however it was saved. Raises VmInvalidError."""
    if isinstance(data, bytes) and data[:2] == b"\x1f\x8b":
        data = _gunzip(data)
    text = read_text(data, "use the user data")
    if len(text.encode()) > MAX_USER_DATA_BYTES:
        raise _user_data_error("the data exceeds 1 MiB", "load the rest with #include URL")
    return text


def windows_header_of(text: str) -> str | None:
    """Return the header of a script for Windows, spelt as Cloudbase-Init wants it, if it has one."""
    found = _WINDOWS_HEADER.match(text)
    return " ".join((found[1] or found[2]).lower().split()) if found else None


def content_type_of(text: str) -> str:
    """Return the content type that the start of *text* implies: multipart for MIME; or empty."""
    for start, kind in CONTENT_TYPES.items():
        if text[:40].lower().startswith(start):
            return kind
    headers = r"(?:[\w-]+:.*\n(?:[ \t].*\n)*)*?(?:content-type|mime-version):"
    return "multipart" if re.match(headers, text[:4096], re.I) else ""


def load_yaml(text: str) -> object:
    """Parse the YAML of user data. Raises VmInvalidError."""
    import yaml

    from novacron.config.yaml_document import LIBYAML_TOO_DEEP

    loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    too_deep = _user_data_error(f"the YAML has more than {MAX_DEPTH} levels", "flatten it")
    try:
        depth = 0
        # First, because the loader recurses in C, where an overflow would end the process.
        for event in yaml.parse(text, loader):
            depth += isinstance(event, yaml.CollectionStartEvent)
            depth -= isinstance(event, yaml.CollectionEndEvent)
            if depth > MAX_DEPTH:
                raise too_deep
        return yaml.load(text, loader)
    except yaml.YAMLError as exc:
        mark = getattr(exc, "problem_mark", None)
        where = f" in line {mark.line + 1}" if mark else ""
        why = getattr(exc, "problem", None) or "syntax error"
        if why == LIBYAML_TOO_DEEP:
            raise too_deep from None
        raise _user_data_error(f"invalid YAML{where}: {why}", "correct the line") from None
    except ValueError as exc:  # such as the date 2025-02-30
        raise _user_data_error(f"invalid YAML: {exc}", "correct or quote the value") from None


def _validate_mime(text: str) -> None:
    if len(re.findall(r"^content-type:\s*(?:multipart|message)/", text, re.I | re.M)) > MAX_DEPTH:
        raise _user_data_error(f"the data has more than {MAX_DEPTH} MIME messages", "flatten it")
    if not email.message_from_string(text).is_multipart():
        raise _user_data_error("the MIME message is not multipart", "pass the message body alone")


def _gunzip(data: bytes) -> bytes:
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(data)) as file:
            return file.read(2 * MAX_USER_DATA_BYTES + 2)
    except (OSError, EOFError, zlib.error):
        raise _user_data_error("the gzip data is corrupt", "pass the uncompressed text") from None


def _user_data_error(why: str, remedy: str) -> VmInvalidError:
    return VmInvalidError("cannot use the user data", why=why, remedy=remedy)

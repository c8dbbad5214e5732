"""User data for Cloudbase-Init, which knows other scripts and fewer keys than cloud-init. Pure."""

from __future__ import annotations

import base64
import codecs
import hashlib
import re
from pathlib import PurePath
from typing import Final

from novacron.vm.cloud_init.user_data import (
    check_user_data,
    content_type_of,
    decode_user_data,
    load_yaml,
    windows_header_of,
)
from novacron.vm.errors import VmInvalidError

_CMD: Final = "rem cmd"
_HEADERS_BY_SUFFIX: Final = {".ps1": "#ps1_sysnative", ".cmd": _CMD, ".bat": _CMD}
_POWERSHELL_SHEBANG: Final = re.compile(r"#!.*\b(?:pwsh|powershell)\b")
_MIME_MARK: Final = "Content-Type: multipart"
"""Cloudbase-Init takes data for MIME if it has exactly this before its first empty line."""
CLOUD_CONFIG_KEYS: Final = frozenset(
    {"write_files", "ntp", "groups", "users", "runcmd"}
    | {"timezone", "set_timezone", "hostname", "set_hostname"}
)
_MAX_NAMED_KEYS: Final = 8
_LAUNCHER: Final = """\
$file = Join-Path $env:TEMP 'user-data-{name}.ps1'
[IO.File]::WriteAllBytes($file, [Convert]::FromBase64String('{content}'))
try {{ & $file; exit $LASTEXITCODE }} finally {{ Remove-Item -LiteralPath $file }}
"""
"""Windows PowerShell reads a script without a byte order mark in the ANSI code page, and
Cloudbase-Init ignores a script with one. So a script beyond ASCII is run from a second file."""


def check_any_user_data(data: bytes | str, file_name: str = "") -> str:
    """Like ``check_user_data``, but also take the scripts of Windows.

    A script whose first line does not say what it is gets the header that *file_name* implies.
    """
    text = decode_user_data(data)
    if not text.strip():
        return ""
    header = _HEADERS_BY_SUFFIX.get(PurePath(file_name).suffix.lower())
    if windows_header_of(text):
        return text.strip("\n") + "\n"
    if header and not content_type_of(text):  # Linux runs a .ps1 that begins with #!.
        return f"{header}\n" + text.strip("\n") + "\n"
    return check_user_data(text)


def for_cloudbase_init(user_data: str) -> bytes:
    """Return *user_data* as Cloudbase-Init recognises it, which is strict about the first line."""
    text = check_any_user_data(user_data)
    if _POWERSHELL_SHEBANG.match(text):
        text = f"#ps1_sysnative\n{text}"
    header = windows_header_of(text)
    if header is None and content_type_of(text) == "text/cloud-config":
        header = "#cloud-config"
    if header is None or header.startswith("<"):
        return text.encode()
    first, _, body = text.lstrip().partition("\n")
    if header == _CMD:
        body = ("" if text.isascii() else "@chcp 65001 >nul\n") + body
    elif header != "#cloud-config" and not body.isascii():
        script = codecs.BOM_UTF8 + f"{first}\n{body}".replace("\n", "\r\n").encode()
        name = hashlib.sha256(script).hexdigest()[:16]
        body = _LAUNCHER.format(name=name, content=base64.b64encode(script).decode())
    if header != "#cloud-config":
        body = body.replace("\n", "\r\n")  # Without them, cmd.exe misses labels.
    between = "\n\n" if _MIME_MARK in body else "\n" if header == "#cloud-config" else "\r\n"
    return f"{header}{between}{body}".encode()


def notes_on_windows_user_data(user_data: str) -> list[str]:
    """Describe what Cloudbase-Init will ignore of *user_data*."""
    kind = "" if windows_header_of(user_data) else content_type_of(user_data)
    if kind == "text/cloud-config":
        try:
            config = load_yaml(user_data)
        except VmInvalidError:
            return []
        keys = map(str, config) if isinstance(config, dict) else ()
        ignored = [key[:40] for key in keys if key not in CLOUD_CONFIG_KEYS][:_MAX_NAMED_KEYS]
        note = (
            f"Cloudbase-Init ignores {', '.join(ignored)} in the user data; it knows "
            "write_files, users, groups, runcmd, hostname, timezone and ntp"
        )
        return [note] if ignored else []
    if _POWERSHELL_SHEBANG.match(user_data):
        return []
    if kind == "text/x-shellscript":
        program = "python" if re.match(r"#!\s*/usr/bin/env\s+python\s", user_data) else "bash"
        return [
            f"the user data runs only if the guest has {program}; PowerShell begins with #ps1_sysnative"
        ]
    if kind == "multipart" and _MIME_MARK not in user_data.partition("\n\n")[0]:
        return [f"Cloudbase-Init ignores the user data unless its header is spelt `{_MIME_MARK}`"]
    if kind not in ("", "multipart", "text/jinja2"):
        return [f"Cloudbase-Init ignores user data of the type {kind}"]
    return []

"""Finds what in an operator's user data would keep SSH keys or the agent from the guest. Pure."""

from __future__ import annotations

import email
import re
from collections.abc import Iterator
from typing import Any

from novacron.vm.cloud_init.user_data import content_type_of, load_yaml
from novacron.vm.cloud_init.windows_user_data import notes_on_windows_user_data
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Vm

_STAGES = ("cloud_init_modules", "cloud_config_modules", "cloud_final_modules")
_KEYS = ("ssh_authorized_keys", "users", "user", "disable_root", "system_info", *_STAGES)
"""The cloud-config keys that decide it."""
MAX_PARTS = 100
"""No more are examined: aliases can repeat a large part of an archive at no cost."""


def notes_on_user_data(vm: Vm) -> list[str]:
    """Describe how the VM's user data defeats its SSH keys or the installation of the agent."""
    if vm.os == "windows":
        return notes_on_windows_user_data(vm.user_data)
    config = _effective_config(vm.user_data)
    if config is None:
        note = (
            "cannot tell whether the user data lets --ssh-key work, because only the guest can "
            "evaluate it: `users` must include `default`, and `ssh_authorized_keys` must be a list"
        )
        return [note] if vm.ssh_keys else []
    notes = []
    if vm.ssh_keys and _omits_module(config, "cloud_init_modules", "ssh"):
        notes.append("--ssh-key has no effect: the user data's `cloud_init_modules` lacks `ssh`")
    elif vm.ssh_keys and not _has_user_for_keys(config):
        notes.append(
            "--ssh-key has no effect: it is for the image's default user, whom the user data "
            "omits; add `default` to `users`, or list the key in a user's `ssh_authorized_keys`"
        )
    if _omits_module(config, "cloud_final_modules", "scripts_user"):
        notes.append(
            "the guest agent will not be installed: the user data's `cloud_final_modules` lacks "
            "`scripts_user`"
        )
    return notes


def repaired_keys(user_data: str) -> list[str] | None:
    """Return ``ssh_authorized_keys`` as a list of strings if it is something else; otherwise None.

    cloud-init appends nothing to an empty or scalar value, and then installs no key at all.
    """
    value = (_effective_config(user_data) or {}).get("ssh_authorized_keys", [])
    items = value.splitlines() if isinstance(value, str) else value
    keys = [one for one in items if isinstance(one, str)] if isinstance(items, list) else []
    return None if keys == value else list(dict.fromkeys(keys))


def _has_user_for_keys(config: dict[str, Any]) -> bool:
    if config.get("user") or config.get("disable_root") is False:
        return True
    system = config.get("system_info")
    if isinstance(system, dict) and not system.get("default_user", True):
        return False
    users = config.get("users", "default")
    if isinstance(users, dict):
        return bool(users.get("default"))
    for user in users if isinstance(users, list) else [users]:
        names = user.get("name", "default") if isinstance(user, dict) else user
        if isinstance(names, str) and "default" in map(str.strip, names[:4096].split(",")):
            return True
    return False


def _omits_module(config: dict[str, Any], usual_stage: str, module: str) -> bool:
    """Return whether *config* replaces the image's list of modules, and runs *module* nowhere."""
    spellings = (module, module.replace("_", "-"), f"cc_{module}")
    return usual_stage in config and not any(
        (entry[0] if isinstance(entry, list) and entry else entry) in spellings
        for stage in _STAGES
        if isinstance(config.get(stage), list)
        for entry in config[stage]
    )


def _effective_config(user_data: str) -> dict[str, Any] | None:
    """Return :data:`_KEYS` as cloud-init will merge them; None if only the guest can tell."""
    merged: dict[str, Any] = {}
    try:
        parts = list(dict.fromkeys(_parts(user_data)))
        if len(parts) > MAX_PARTS:
            return None
        for kind, text in parts:
            if kind == "text/cloud-config":
                config = load_yaml(text) or {}
                if not isinstance(config, dict):
                    return None
                found = {key: config[key] for key in _KEYS if key in config}
                if found.keys() & merged.keys():
                    return None  # Each part may bring its own rules for merging.
                merged |= found
            elif kind in ("text/jinja2", "text/cloud-config-jsonp"):
                if re.search(rf"\b({'|'.join(_KEYS)})[ \"']*[:/\"]", text):
                    return None
            elif not kind.startswith(("text/x-shellscript", "text/cloud-boothook", "text/plain")):
                return None
    except VmInvalidError:
        return None
    return merged


def _parts(user_data: str) -> Iterator[tuple[str, str]]:
    """Yield the content type and text of each part, as cloud-init splits the user data."""
    kind = content_type_of(user_data)
    if kind == "multipart":
        for part in email.message_from_bytes(user_data.encode()).walk():
            if isinstance(payload := part.get_payload(decode=True), bytes):
                text, kind = payload.decode(errors="replace"), part.get_content_type()
                if kind in ("text/plain", "text/x-not-multipart", "text/x-shellscript"):
                    kind = content_type_of(text.lstrip()) or kind
                yield kind, text
    elif kind == "text/cloud-config-archive" and isinstance(entries := load_yaml(user_data), list):
        for entry in entries:
            fields = entry if isinstance(entry, dict) else {"content": entry}
            content, stated = fields.get("content", ""), fields.get("type", "")
            if isinstance(content, str) and isinstance(stated, str):
                yield stated or content_type_of(content) or "text/cloud-config", content
            else:
                yield "application/octet-stream", ""
    elif kind:
        yield kind, user_data

"""How a running node reacts when a file named by a configuration key is modified.

A test ensures that every key that takes a path or reference is listed. Not imported at boot.
"""

import enum


class OnChange(enum.StrEnum):
    """The effect of a changed file. The values are shown to the operator."""

    REREAD = "a reload rereads the file"
    """Done by the component that lists the key in its ``file_keys``."""
    RESTART = "a changed file needs a restart"
    """Reported at reload by the component that lists the key in its ``file_keys``."""
    AUTOMATIC = "a changed file is used from the next use or connection on, without a reload"
    NOT_CONFIGURATION = ""
    """A directory, a socket, or a file that the node writes."""


_KEYS = {
    OnChange.REREAD: (
        "security.master_key",
        "security.ca_certificate",
        "security.certificate",
        "security.private_key",
        "api.certificate",
        "api.certificate_key",
        "monitoring.alerts.rule_files",
    ),
    OnChange.RESTART: ("dwcp.hde.dictionary",),
    OnChange.AUTOMATIC: (
        "security.pkcs11_module",
        "security.pkcs11_pin",
        "database.postgresql.password",
        "database.postgresql.ca_certificate",
        "database.postgresql.certificate",
        "database.postgresql.private_key",
        "cache.redis.password",
        "cache.redis.ca_certificate",
        "cache.redis.certificate",
        "cache.redis.private_key",
        "dwcp.ass.ca_certificate",
        "dwcp.ass.certificate",
        "dwcp.ass.private_key",
        "dwcp.ass.password",
        "vm.qemu",
        "vm.image_catalog",
        "monitoring.ca_certificate",
        "monitoring.tracing.endpoint_authorization",
        "monitoring.alerts.webhook",
        "monitoring.alerts.webhook_authorization",
        "monitoring.alerts.alertmanagers_authorization",
        "monitoring.alerts.mail.password",
    ),
    OnChange.NOT_CONFIGURATION: (
        "system.data_dir",
        "database.path",
        "dwcp.amst.directories",
        "vm.pools",
        "vm.launcher",
        "vm.network_service",
        "vm.lvm_service",
        "vm.watchdog",
    ),
}

ON_CHANGE = {key: on_change for on_change, keys in _KEYS.items() for key in keys}

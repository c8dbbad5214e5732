"""The ``security`` configuration keys; see :mod:`novacron.config.schema` for conventions."""

from typing import Literal

from pydantic import Field

from novacron.config.section import REFERENCE, RELOADABLE, Bytes, Days, FilePath, Seconds, Section


class SecuritySettings(Section):
    """Keys, certificates, tokens, audit."""

    master_key: str = Field(
        "file:",
        pattern=r"^(file:|env:.+|credential:.+|pkcs11:.+)",
        description="Reference to the master key: file:PATH (file: alone is secrets/master.key in the data directory, created at the first boot), env:NAME or credential:NAME (systemd), 32 bytes in base64; or pkcs11:token=TOKEN;object=LABEL for a key that stays in an HSM (RFC 7512). To change it, run `novacron keys rotate --master --to REFERENCE` first.",
        json_schema_extra={
            **REFERENCE,
            **RELOADABLE,
            "accepted": "a reference: file:PATH, env:NAME, credential:NAME (systemd) or pkcs11:token=…;object=…",
        },
    )
    key_rotation_days: Days = Field(
        90,
        ge=1,
        le=3650,
        description="Days after which the data key is rotated. Old keys still decrypt old data.",
    )
    certificate_days: Days = Field(
        90, ge=1, le=825, description="Days a node certificate is valid."
    )
    renew_before_days: Days = Field(
        30, ge=1, le=800, description="Days before its expiry that a certificate is renewed."
    )
    ca_days: Days = Field(
        3650, ge=30, le=36500, description="Days for which the node's own CA certificate is valid."
    )
    ca_certificate: FilePath | None = Field(
        None,
        description="PEM file of an external CA to trust instead of the node's own. Requires certificate and private_key.",
    )
    certificate: FilePath | None = Field(
        None, description="PEM file of this node's certificate, from the external CA."
    )
    private_key: str | None = Field(
        None,
        pattern=r"^(file:.+|env:.+|credential:.+)",
        description="Reference (file:, env:, credential:) to the certificate's private key.",
        json_schema_extra=REFERENCE,
    )
    clock_tolerance: Seconds = Field(
        300.0,
        description="Seconds that the clock may lag the latest time this node has seen before the boot reports that it was set back.",
    )
    audit_max_bytes: Bytes = Field(
        64 * 1024**2, ge=65536, description="Size at which the audit log is rotated, in bytes."
    )
    audit_on_failure: Literal["stop", "continue"] = Field(
        "stop",
        description="What to do if the audit log cannot be written: stop refuses calls that make changes; continue allows them and reports the failure.",
    )
    pkcs11_module: FilePath | None = Field(
        None,
        pattern=r"^/",
        description="Path of the PKCS #11 library of the HSM that holds a pkcs11: master key.",
        json_schema_extra=RELOADABLE,
    )
    pkcs11_pin: str | None = Field(
        None,
        pattern=r"^(file:.+|env:.+|credential:.+)",
        description="Reference (file:, env:, credential:) to the user PIN of the PKCS #11 token.",
        json_schema_extra={**REFERENCE, **RELOADABLE},
    )
    pkcs11_timeout: Seconds = Field(
        10.0,
        le=300,
        description="Timeout of one HSM request in seconds, including start-up and login. The HSM is used only at boot and when the master key changes.",
        json_schema_extra=RELOADABLE,
    )
    core_dumps: bool = Field(
        False,
        description="Whether a crash of the node may write a core dump, which would contain all keys in use.",
    )
    cluster_token_seconds: Seconds = Field(
        15.0,
        le=3600.0,
        description="Seconds for which a node caches a cluster token. It bounds the delay of a revocation, and how long known tokens work while the database is unavailable.",
    )
    login_seconds: Seconds = Field(
        43200.0,
        le=30 * 86400.0,
        description="Seconds after which a person's login expires. The voter that opens the login applies its own value.",
    )
    audit_anchor_seconds: Seconds = Field(
        300.0,
        le=86400.0,
        description="Seconds between audit log anchors in the shared database (database.engine: postgresql). Root on this host can rewrite records since the last anchor undetected, but none before it.",
    )
    audit_keep_files: int = Field(
        0,
        ge=0,
        le=100_000,
        description="Maximum number of audit log files to keep, including the current one; 0 keeps all. Removals are recorded in the log, which stays verifiable.",
    )
    audit_keep_days: Days = Field(
        0,
        ge=0,
        le=36500,
        description="Days after its last record that an audit log file is removed; 0 for never.",
    )

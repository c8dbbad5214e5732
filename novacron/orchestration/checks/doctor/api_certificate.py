"""Checks the operator's own certificate for the page and the API."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, warning
from novacron.security.errors import CertificateError

if TYPE_CHECKING:
    from novacron.security.pki.api_certificate import ApiCertificate

_RENEW = "renew the certificate, and find out why its automatic renewal failed"


async def check_api_certificate(certificate: ApiCertificate) -> Finding:
    # Read the files now: the operator may have just corrected them.
    with suppress(CertificateError):
        await certificate.refresh()
    if (error := certificate.error) is not None:
        summary = f"{error.what}: {error.why}; {certificate.consequence} [{error.key}]"
        is_served = certificate.loaded is not None and not certificate.has_expired
        build = warning if is_served else failed
        return build("api_certificate.unusable", summary, error.remedy)
    if certificate.has_expired:
        return failed("api_certificate.expired", certificate.describe(), _RENEW)
    if certificate.is_expiring:
        return warning("api_certificate.expiring", certificate.describe(), _RENEW)
    return ok(certificate.describe())

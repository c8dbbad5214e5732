"""Diagnoses an expired or not yet valid node certificate, including clock skew."""

from __future__ import annotations

import http.client
import ssl
import time
from collections.abc import Callable
from contextlib import closing, suppress
from email.utils import parsedate_to_datetime

from novacron.egress.outbound import format_utc

_NO_CHECK_TIME = 0x200000  # OpenSSL's X509_V_FLAG_NO_CHECK_TIME.
_CLOCK_TOLERANCE_SECONDS = 60

COMPARE_CLOCKS = (
    "compare the clocks of both hosts (timedatectl); if they are correct, run `novacron certificate "
    "show` on the node and see the runbook expired-certificate"
)


def diagnose(
    context: ssl.SSLContext, connect: Callable[[], http.client.HTTPConnection], target: str
) -> tuple[str, str] | None:
    """Return the cause and remedy of a certificate date error, or None if probing fails.

    *connect* uses *context*, whose date check this disables. No token is sent, only a request for
    *target*, whose response carries the node's time.
    """
    context.verify_flags |= _NO_CHECK_TIME
    try:
        with closing(connect()) as connection:
            assert isinstance(connection.sock, ssl.SSLSocket)
            certificate = connection.sock.getpeercert() or {}
            start, end = (
                ssl.cert_time_to_seconds(str(certificate[name]))
                for name in ("notBefore", "notAfter")
            )
            node_time = None
            with suppress(OSError, ValueError, http.client.HTTPException):
                connection.request("GET", target)
                with connection.getresponse() as response:
                    node_time = parsedate_to_datetime(response.getheader("Date", "")).timestamp()
    except (OSError, ValueError, KeyError):
        return None
    return explain(start, end, time.time(), node_time)


def explain(start: float, end: float, now: float, node_time: float | None) -> tuple[str, str]:
    """Return the cause and remedy of rejecting a certificate valid from *start* to *end*."""
    if start <= now <= end:
        dates = "the CA certificate has expired or is not yet valid"
    elif now < start:
        dates = f"the node's certificate is not yet valid (valid from {format_utc(start)})"
    else:
        dates = f"the node's certificate expired at {format_utc(end)}"
    why = f"{dates}; this host's clock reads {format_utc(now)}"
    if node_time is None:
        return why, COMPARE_CLOCKS
    if abs(node_time - now) > _CLOCK_TOLERANCE_SECONDS:
        return (
            f"{why}, but the node's clock reads {format_utc(node_time)}",
            "correct the wrong clock: timedatectl set-ntp true",
        )
    why += ", as does the node's"
    if now < start:
        return (
            f"{why}: the certificate was issued while a clock was ahead",
            "run `novacron certificate renew` on the node; see the runbook clock-set-back",
        )
    return why, "run `novacron certificate show` on the node; see the runbook expired-certificate"

"""The objects of a repository in S3, with requests of signature version 4. It blocks."""

from __future__ import annotations

import errno
import hashlib
import hmac
import http.client
import posixpath
import re
import ssl
import threading
import time
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, urlencode, urlsplit
from xml.etree import ElementTree

from novacron.egress import outbound, proxies
from novacron.egress.tls import client_context
from novacron.pacing import clock
from novacron.parsing.address import is_loopback

TIMEOUT_SECONDS: Final = 20.0
DEFAULT_REGION: Final = "us-east-1"
_GLOBAL_AWS_HOST: Final = "s3.amazonaws.com"


class S3Bucket:
    """*location* has the fields of :class:`novacron.vm.backups.location.Location`.

    Names are relative to the repository. All methods raise OSError, and threads may share them.
    """

    def __init__(self, location: Mapping[str, str]) -> None:
        address = location["url"].removeprefix("s3:")
        self._url = urlsplit(address if re.match("https?://", address) else f"https://{address}")
        self._bucket, _, self._prefix = self._url.path.lstrip("/").partition("/")
        self._key_id, self._secret = location["s3_access_key_id"], location["s3_secret_key"]
        self._region = location["s3_region"] or DEFAULT_REGION
        self._ca = location["s3_ca"]
        self._tls: ssl.SSLContext | None = None
        self._idle: list[http.client.HTTPConnection] = []
        self._lock = threading.Lock()

    def sizes(self, folder: str) -> dict[str, int]:
        query, found = {"list-type": "2", "prefix": f"{self._key(folder)}/"}, {}
        while True:
            try:
                page = ElementTree.fromstring(self._request("GET", "", query))
                for entry in page.iterfind("{*}Contents"):
                    if name := entry.findtext("{*}Key", "").rpartition("/")[2]:
                        found[name] = int(entry.findtext("{*}Size") or 0)
            except (ElementTree.ParseError, ValueError) as exc:
                raise OSError(f"the S3 server sent an invalid listing: {exc}") from exc
            token = page.findtext("{*}NextContinuationToken")
            if not token or page.findtext("{*}IsTruncated") != "true":
                return found
            query["continuation-token"] = token

    def names(self, directory: str) -> list[str]:
        return [*self.sizes(directory)]

    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        headers = {} if length is None else {"range": f"bytes={offset}-{offset + length - 1}"}
        return self._request("GET", self._key(name), {}, headers)

    def write(self, name: str, content: bytes) -> None:
        self._request("PUT", self._key(name), {}, body=content)

    def remove(self, name: str) -> None:
        self._request("DELETE", self._key(name), {})

    def close(self) -> None:
        """Close the idle connections. A later request opens another."""
        with self._lock:
            while self._idle:
                self._idle.pop().close()

    def _key(self, name: str) -> str:
        return posixpath.normpath(f"/{self._prefix}/{name}").lstrip("/")

    def _request(
        self,
        method: str,
        key: str,
        query: Mapping[str, str],
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
    ) -> bytes:
        path = quote(f"/{self._bucket}/{key}")
        encoded = urlencode(sorted(query.items()), quote_via=quote)
        target = f"{path}?{encoded}".removesuffix("?")
        # The server may have closed an idle connection, and may name another region.
        for attempts_left in (2, 1, 0):
            signed = {**(headers or {}), **self._sign(f"{method}\n{path}\n{encoded}", body)}
            try:
                response, content = self._exchange(method, target, signed, body)
            except (ConnectionError, ssl.SSLEOFError, http.client.HTTPException) as exc:
                self.close()
                if attempts_left:
                    continue
                raise OSError(f"{self._url.netloc}: {exc}") from exc
            if response.status < 300:
                return content
            if not self._follow_region(response, content):
                break
        code = _element("Code", content)
        why = f"the S3 server answered {outbound.status_text(response.status)} {code}".strip()
        raise OSError(errno.ENOENT if code == "NoSuchKey" else errno.EIO, why, key or None)

    def _follow_region(self, response: http.client.HTTPResponse, content: bytes) -> bool:
        region = response.getheader("x-amz-bucket-region") or _element("Region", content)
        if not re.fullmatch(r"[\w-]+", region) or response.status not in (301, 307, 400):
            return False
        self._region = region
        if self._url.netloc == _GLOBAL_AWS_HOST:
            self._url = self._url._replace(netloc=f"s3.{region}.amazonaws.com")
            self.close()
        return True

    def _exchange(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> tuple[http.client.HTTPResponse, bytes]:
        with self._lock:
            connection = self._idle.pop() if self._idle else None
        try:
            connection = connection or self._connect()
            connection.request(method, target, body or None, headers)
            response = connection.getresponse()
            content = response.read()
        except BaseException as exc:
            if connection is not None:
                connection.close()
            if isinstance(exc, ValueError) and not isinstance(exc, OSError):
                # Its text may quote a header, and with that the access key.
                raise OSError("the target's address, key or region is invalid") from None
            raise
        if not response.will_close:
            with self._lock:
                self._idle.append(connection)
        return response, content

    def _connect(self) -> http.client.HTTPConnection:
        scheme, host = self._url.scheme, self._url.hostname or ""
        port = self._url.port or (443 if scheme == "https" else 80)
        if scheme == "https" and self._tls is None:
            self._tls = client_context(ca_pem=self._ca)
        proxy = None if is_loopback(host) else proxies.select_for_download(scheme, host, port)
        return outbound.connect(host, port, self._tls, proxy, TIMEOUT_SECONDS)

    def _sign(self, request: str, body: bytes) -> dict[str, str]:
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(clock.wall())), _sha256(body)
        headers = {"host": self._url.netloc, "x-amz-content-sha256": digest, "x-amz-date": now}
        names, lines = ";".join(headers), "".join(f"{k}:{v}\n" for k, v in headers.items())
        scope = f"{now[:8]}/{self._region}/s3/aws4_request"
        canonical = _sha256(f"{request}\n{lines}\n{names}\n{digest}".encode())
        signature = f"AWS4{self._secret}".encode()
        for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{canonical}"):
            signature = hmac.digest(signature, part.encode(), "sha256")
        proof = f"Credential={self._key_id}/{scope}, SignedHeaders={names}"
        return headers | {"authorization": f"AWS4-HMAC-SHA256 {proof}, Signature={signature.hex()}"}


def _sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _element(name: str, error: bytes) -> str:
    found = re.search(rf"<{name}>([\w-]+)<", error.decode(errors="replace"))
    return found[1] if found else ""

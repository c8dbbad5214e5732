"""Lists and reads the objects of a repository in S3, with requests of signature version 4."""

from __future__ import annotations

import errno
import hashlib
import hmac
import http.client
import re
import ssl
import threading
import time
from collections.abc import Mapping
from urllib.parse import quote, urlsplit
from xml.etree import ElementTree

from novacron import proxies
from novacron.address import is_loopback
from novacron.vm.backups.serving.storage import NETWORK_TIMEOUT_SECONDS

_NO_PAYLOAD = hashlib.sha256(b"").hexdigest()
_GLOBAL_AWS_HOST = "s3.amazonaws.com"


class S3Storage:
    """*location* has the fields of :class:`novacron.vm.backups.location.Location`."""

    def __init__(self, location: Mapping[str, str]) -> None:
        address = location["url"].removeprefix("s3:")
        self._url = urlsplit(address if "://" in address else f"https://{address}")
        self._bucket, *folders = filter(None, self._url.path.split("/"))
        self._prefix = "".join(f"{folder}/" for folder in folders)
        self._key_id, self._secret = location["s3_access_key_id"], location["s3_secret_key"]
        self._region = location["s3_region"] or "us-east-1"
        self._tls = None
        if self._url.scheme == "https":
            self._tls = ssl.create_default_context(cadata=location["s3_ca"] or None)
            # Python 3.13 would refuse private CAs that restic accepts.
            self._tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        host = self._url.hostname or ""
        self._proxy = (
            None
            if is_loopback(host)
            else proxies.select_for_download(self._url.scheme, host, self._port())
        )
        self._idle: list[http.client.HTTPConnection] = []
        self._lock = threading.Lock()

    def _port(self) -> int:
        return self._url.port or (443 if self._tls else 80)

    def names(self, directory: str) -> list[str]:
        query = {"list-type": "2", "prefix": f"{self._prefix}{directory}/"}
        found: list[str] = []
        while True:
            try:
                page = ElementTree.fromstring(self._get("", query, {}))
            except ElementTree.ParseError as exc:
                raise OSError(f"the S3 server sent an invalid listing: {exc}") from exc
            found += [(key.text or "").rpartition("/")[2] for key in page.iterfind(".//{*}Key")]
            token = page.findtext("{*}NextContinuationToken")
            if not token or page.findtext("{*}IsTruncated") != "true":
                return found
            query["continuation-token"] = token

    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        headers = {} if length is None else {"range": f"bytes={offset}-{offset + length - 1}"}
        return self._get(self._prefix + name, {}, headers)

    def _get(self, key: str, query: Mapping[str, str], headers: Mapping[str, str]) -> bytes:
        path = quote(f"/{self._bucket}/{key}")
        encoded = "&".join(f"{name}={quote(query[name], safe='')}" for name in sorted(query))
        # The server may have closed an idle connection, and may name another region.
        for attempts_left in (2, 1, 0):
            try:
                response, body = self._request(path, encoded, headers)
            except (ConnectionError, ssl.SSLEOFError, http.client.HTTPException) as exc:
                self._close_idle_connections()
                if attempts_left:
                    continue
                raise OSError(f"{self._url.netloc}: {exc}") from exc
            if response.status in (200, 206):
                return body
            if not self._follow_region(response, body):
                break
        code = _element("Code", body) or response.reason
        number = errno.ENOENT if response.status == 404 else errno.EIO
        raise OSError(number, f"the S3 server answered {response.status} {code}", key or None)

    def _follow_region(self, response: http.client.HTTPResponse, body: bytes) -> bool:
        region = response.getheader("x-amz-bucket-region") or _element("Region", body)
        if not re.fullmatch(r"[\w-]+", region) or response.status not in (301, 400):
            return False
        self._region = region
        if self._url.netloc == _GLOBAL_AWS_HOST:
            self._url = self._url._replace(netloc=f"s3.{region}.amazonaws.com")
            self._close_idle_connections()
        return True

    def _close_idle_connections(self) -> None:
        with self._lock:
            while self._idle:
                self._idle.pop().close()

    def _request(
        self, path: str, query: str, headers: Mapping[str, str]
    ) -> tuple[http.client.HTTPResponse, bytes]:
        with self._lock:
            connection = self._idle.pop() if self._idle else self._connect()
        target, headers = f"{path}?{query}".rstrip("?"), {**headers, **self._sign(path, query)}
        if self._proxy and not self._tls:
            target, headers = f"http://{self._url.netloc}{target}", headers | self._proxy.headers
        try:
            connection.request("GET", target, headers=headers)
            response = connection.getresponse()
            body = response.read()
        except BaseException:
            connection.close()
            raise
        with self._lock:
            self._idle.append(connection)
        return response, body

    def _connect(self) -> http.client.HTTPConnection:
        server = self._url.hostname or "", self._port()
        host, port = (self._proxy.url.host, self._proxy.port) if self._proxy else server
        if self._tls is None:
            return http.client.HTTPConnection(host, port, timeout=NETWORK_TIMEOUT_SECONDS)
        connection = http.client.HTTPSConnection(
            host, port, timeout=NETWORK_TIMEOUT_SECONDS, context=self._tls
        )
        if self._proxy:
            connection.set_tunnel(*server, headers=self._proxy.headers)
        return connection

    def _sign(self, path: str, query: str) -> dict[str, str]:
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {"host": self._url.netloc, "x-amz-content-sha256": _NO_PAYLOAD, "x-amz-date": now}
        names, scope = ";".join(headers), f"{now[:8]}/{self._region}/s3/aws4_request"
        lines = (f"{name}:{value}" for name, value in headers.items())
        request = "\n".join(("GET", path, query, *lines, "", names, _NO_PAYLOAD))
        text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
        signature = f"AWS4{self._secret}".encode()
        for part in (*scope.split("/"), text):
            signature = hmac.digest(signature, part.encode(), "sha256")
        proof = f"Credential={self._key_id}/{scope}, SignedHeaders={names}"
        return headers | {"authorization": f"AWS4-HMAC-SHA256 {proof}, Signature={signature.hex()}"}


def _element(name: str, error: bytes) -> str:
    found = re.search(rf"<{name}>([\w-]+)<", error.decode(errors="replace"))
    return found[1] if found else ""

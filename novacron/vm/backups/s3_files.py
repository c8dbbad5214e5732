"""Direct access to a repository in an S3 bucket."""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import html
import http.client
import posixpath
import re
import ssl
import time
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, urlencode, urlsplit

from novacron import outbound, proxies
from novacron.address import is_loopback
from novacron.units import MIB
from novacron.vm.backups.location import Location
from novacron.vm.backups.target_files import TIMEOUT_SECONDS, TargetFiles

DEFAULT_REGION: Final = "us-east-1"
MAX_RESPONSE_BYTES: Final = 8 * MIB


class S3Files(TargetFiles):
    def __init__(self, name: str, location: Location, node: str) -> None:
        super().__init__(name, location, node)
        address = location.url.removeprefix("s3:")
        self._url = address if re.match("https?://", address) else f"https://{address}"
        self._region = location.s3_region or DEFAULT_REGION

    def _bucket_and_key(self, path: str) -> tuple[str, str]:
        bucket, _, prefix = urlsplit(self._url).path.lstrip("/").partition("/")
        return bucket, posixpath.normpath(f"/{prefix}/{path}").lstrip("/")

    async def _sizes(self, folder: str) -> dict[str, int]:
        bucket, key = self._bucket_and_key(folder)
        query, found = {"list-type": "2", "prefix": f"{key}/"}, {}
        while True:
            page = await self._request("GET", f"/{bucket}", query)
            for entry in re.findall("(?s)<Contents>(.*?)</Contents>", page):
                if name := _element(entry, "Key").rpartition("/")[2]:
                    found[name] = int(_element(entry, "Size") or 0)
            if not (token := _element(page, "NextContinuationToken")):
                return found
            query["continuation-token"] = token

    async def _write(self, path: str, content: bytes) -> None:
        await self._request("PUT", "/{}/{}".format(*self._bucket_and_key(path)), {}, content)

    async def _remove(self, path: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            await self._request("DELETE", "/{}/{}".format(*self._bucket_and_key(path)), {})

    async def _request(
        self, method: str, path: str, query: Mapping[str, str], body: bytes = b""
    ) -> str:
        def exchange() -> tuple[int, str, str]:
            try:
                return self._exchange(method, quote(path), query, body)
            except (http.client.HTTPException, ValueError) as exc:
                # Its text may quote a header, and with that the access key.
                raise OSError(f"the request to the S3 server failed: {type(exc).__name__}") from exc

        status, region, text = await self._in_thread(exchange)
        if status >= 300 and re.fullmatch(r"[\w-]+", region) and region != self._region:
            self._region = region
            self._url = self._url.replace("//s3.amazonaws.com/", f"//s3.{region}.amazonaws.com/")
            status, _, text = await self._in_thread(exchange)
        if status >= 300:
            code = _element(text, "Code")
            kind = FileNotFoundError if code == "NoSuchKey" else OSError
            raise kind(f"{outbound.status_text(status)} {code} {_element(text, 'Message')}")
        return text

    def _exchange(
        self, method: str, path: str, query: Mapping[str, str], body: bytes
    ) -> tuple[int, str, str]:
        """Return the status, the bucket's region if the server names it, and the body. Blocks."""
        url, location = urlsplit(self._url), self._location
        host, port = url.hostname or "", url.port or (443 if url.scheme == "https" else 80)
        tls = None
        if url.scheme == "https":
            tls = ssl.create_default_context(cadata=location.s3_ca or None)
            # restic accepts a private CA without the extensions that Python 3.13 demands.
            tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        proxy = None if is_loopback(host) else proxies.select_for_download(url.scheme, host, port)
        encoded = urlencode(sorted(query.items()), quote_via=quote)
        headers = self._signed_headers(f"{method}\n{path}\n{encoded}", url.netloc, body)
        connection = outbound.connect(host, port, tls, proxy, TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            connection.request(method, f"{path}?{encoded}".removesuffix("?"), body, headers)
            response = connection.getresponse()
            text = response.read(MAX_RESPONSE_BYTES).decode(errors="replace")
        region = response.getheader("x-amz-bucket-region") or _element(text, "Region")
        return response.status, region, text

    def _signed_headers(self, request: str, host: str, body: bytes) -> dict[str, str]:
        """Return the headers of AWS Signature Version 4."""
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), _sha256(body)
        headers = {"host": host, "x-amz-content-sha256": digest, "x-amz-date": now}
        names, lines = ";".join(headers), "".join(f"{k}:{v}\n" for k, v in headers.items())
        scope = f"{now[:8]}/{self._region}/s3/aws4_request"
        canonical = _sha256(f"{request}\n{lines}\n{names}\n{digest}".encode())
        key = f"AWS4{self._location.s3_secret_key}".encode()
        for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{canonical}"):
            key = hmac.digest(key, part.encode(), "sha256")
        credential = f"Credential={self._location.s3_access_key_id}/{scope}"
        signature = f"AWS4-HMAC-SHA256 {credential}, SignedHeaders={names}, Signature={key.hex()}"
        return headers | {"authorization": signature}


def _sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _element(xml: str, name: str) -> str:
    found = re.search(f"<{name}>([^<]*)</{name}>", xml)
    return html.unescape(found[1]) if found else ""

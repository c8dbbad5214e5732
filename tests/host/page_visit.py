"""Run on a host, which has no browser: the requests that the page makes.

``page_visit.py URL CA_FILE`` fetches the page and its files. With a token's file as the third argument,
it also logs in, and prints the statuses of what it then tries.
"""

import json
import re
import ssl
import sys
from pathlib import Path
from urllib import request
from urllib.error import HTTPError
from urllib.parse import urljoin, urlsplit

WEBSOCKET = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
    "Sec-WebSocket-Version": "13",
}


def main(url: str, ca_file: str, token_file: str = "") -> None:
    tls = request.HTTPSHandler(context=ssl.create_default_context(cafile=ca_file))
    opener = request.build_opener(tls, request.HTTPCookieProcessor())
    with opener.open(url) as page:
        links = re.findall(r'(?:src|href)="([^"#]+)"', page.read().decode())
    assert links
    for link in links:
        opener.open(urljoin(page.url, link)).close()
    if not token_file:
        return

    def status(method: str, path: str, **headers: str) -> int:
        headers = {"Origin": f"https://{urlsplit(url).netloc}", **headers}
        asked = request.Request(f"{url}/api/v1/{path}", headers=headers, method=method)
        try:
            with opener.open(asked) as response:
                return int(response.status)
        except HTTPError as error:
            return error.code

    token = Path(token_file).read_text().strip()
    statuses = {
        "login": status("POST", "session", Authorization=f"Bearer {token}"),
        "change": status("POST", "node/uncordon"),
        "foreign": status("POST", "node/uncordon", Origin=f"https://{urlsplit(url).hostname}"),
        "websocket": status("GET", "events", **WEBSOCKET),
    }
    print(json.dumps(statuses))


if __name__ == "__main__":
    main(*sys.argv[1:])

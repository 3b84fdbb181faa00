"""Calls the admin REST API, which Pulsar and Magnetar share."""

import json
import ssl
import urllib.error
import urllib.request
from typing import Any


def call(method: str, url: str, body: object = None, token: str = "", trust_certs: str = "") -> Any:
    request = urllib.request.Request(
        url,
        None if body is None else json.dumps(body).encode(),
        {"Content-Type": "application/json", "Authorization": f"Bearer {token}"},
        method=method,
    )
    context = ssl.create_default_context(cafile=trust_certs) if trust_certs else None
    try:
        with urllib.request.urlopen(request, timeout=120, context=context) as response:
            return json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        with error:
            raise OSError(f"{method} {url}: {error.code} {error.read()!r}") from None

"""Reads the body of an authorized request."""

from typing import Any

from aiohttp import web

from broker.service.administration.limits import BODY_VALUES, REQUEST_BYTES
from magnetar.errors import InvalidArgument
from serverlib.json_values import parse_json


async def read_content(request: web.Request, max_bytes: int) -> bytes:
    """Return the body without parsing it. Raises InvalidArgument or HTTPException."""
    # A page of another site can make a browser post a form or text with the user's credentials.
    if request.method == "POST" and not request.content_type.endswith(("/json", "/octet-stream")):
        raise web.HTTPUnsupportedMediaType(
            text=f"unsupported content type {request.content_type}; send application/json"
        )
    try:
        return (await request.clone(client_max_size=max_bytes).read()).strip() or b"{}"
    except (web.RequestPayloadError, ConnectionResetError) as error:
        raise InvalidArgument(f"the body cannot be read: {error}") from None


async def read_object(request: web.Request) -> dict[str, Any]:
    """Return the JSON object in the body. Raises InvalidArgument or HTTPException."""
    body = parse_json(await read_content(request, REQUEST_BYTES), BODY_VALUES)
    if body is not None and not isinstance(body, dict):
        raise InvalidArgument("the body is not a JSON object")
    return body or {}

"""The bookie's HTTP port for operators.

GET  /healthz                200 while the process is alive
GET  /readyz                 200 while it is serving and registered, even if read-only; else 503
GET  /metrics                Prometheus metrics
GET  /v1/bookie              the bookie's state as JSON
POST /v1/bookie/gc           run garbage collection and wait for the result
POST /v1/bookie/read-only    {"read_only": true}
POST /v1/bookie/accept-loss  {"reason": "...", "ledger_id": 7}; omit the id for all ledgers
"""

import json
from collections.abc import Awaitable, Callable
from typing import Any

from aiohttp import web

from bookie.metrics import BookieMetrics
from bookie.node import BookieNode
from magnetar.errors import StorageError
from magnetar.ids import LedgerId
from magnetar.runtime.network import Address
from serverlib.http_server import UNGUARDED, PortGuard, admin_runner, open_admin_port
from serverlib.operator_pages import add_operator_pages

_MAX_BODY_BYTES = 64 << 10
_INVALID, _UNAVAILABLE = web.HTTPBadRequest, web.HTTPServiceUnavailable


class BookieHttp:
    """The HTTP administration port of one bookie."""

    def __init__(self, node: BookieNode, guard: PortGuard = UNGUARDED) -> None:
        self._guard = guard
        self._node = node
        application = web.Application(
            client_max_size=_MAX_BODY_BYTES,
            middlewares=[*guard.middlewares, self._refuse_while_starting],
        )
        application.add_routes(
            [
                web.get("/healthz", self._health),
                web.get("/readyz", self._readiness),
                web.get("/v1/bookie", self._state),
                web.post("/v1/bookie/gc", self._collect),
                web.post("/v1/bookie/read-only", self._read_only),
                web.post("/v1/bookie/accept-loss", self._accept_loss),
            ]
        )
        add_operator_pages(
            application, lambda: f"bookie {node.settings.bookie_id}", BookieMetrics(node)
        )
        self._runner = admin_runner(application)

    async def start(self, address: Address) -> Address:
        """Open the port and return its address."""
        return await open_admin_port(self._runner, address, self._guard.names, self._guard.tls)

    async def stop(self) -> None:
        await self._runner.cleanup()

    @web.middleware
    async def _refuse_while_starting(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        """Reject API requests with 503 until the bookie has started."""
        if request.path.startswith("/v1/") and not self._node.storage.serving:
            raise _error(_UNAVAILABLE, "the bookie is still starting; /readyz shows its progress")
        return await handler(request)

    async def _health(self, _: web.Request) -> web.Response:
        """Report that the process is alive."""
        return web.Response(text="ok\n")

    async def _readiness(self, _: web.Request) -> web.Response:
        """Report whether the bookie is ready, and if not, why."""
        if self._node.ready:
            reason = self._node.storage.space.write_status.reason
            text = f"ready, but read-only: {reason}" if reason else "ready"
            return web.Response(text=f"{text}\n")
        files = self._node.storage.files
        text = "not ready"
        if not self._node.storage.serving and files.replayed_bytes:
            text += f": read {files.replayed_bytes} of {files.total_bytes()} bytes of the log"
        return web.Response(text=f"{text}\n", status=503)

    async def _state(self, _: web.Request) -> web.Response:
        """Return the state of this bookie as JSON."""
        storage = self._node.storage
        node_state, outcome = storage.states.node_state, storage.outcome
        return web.json_response(
            {
                "bookie_id": self._node.settings.bookie_id,
                "address": str(self._node.address),
                "serving": storage.serving,
                "registered": self._node.registered,
                "read_only": storage.space.read_only,
                "read_only_because": storage.space.write_status.reason,
                "free_bytes": storage.disk.free_bytes(),
                "total_bytes": storage.disk.total_bytes(),
                "log_bytes": storage.files.total_bytes(),
                "live_bytes": storage.live_bytes(),
                "log_files": len(storage.files.listed),
                "ledgers": len(await storage.ledger_ids()),
                "pending_bytes": storage.pending_bytes,
                "limbo": {
                    "active": node_state.in_limbo,
                    "epoch": node_state.limbo_epoch,
                    "ceiling": node_state.limbo_ceiling,
                    "fence_ceiling": node_state.fence_ceiling,
                },
                "last_start": {
                    "corrupt_regions": len(outcome.corrupt),
                    "corrupt_entries": len(outcome.corrupt_entries),
                    "lost_files": len(outcome.lost_files),
                    "torn_regions": len(outcome.torn),
                    "index_rebuilt": outcome.index_rebuilt,
                },
            }
        )

    async def _collect(self, _: web.Request) -> web.Response:
        """Free the space of deleted ledgers now."""
        try:
            result = await self._node.garbage.collect()
        except StorageError as error:
            raise _error(_UNAVAILABLE, str(error)) from error
        return web.json_response(
            {
                "complete": result.complete,
                "deleted_ledgers": result.deleted_ledgers,
                "compacted_files": len(result.compaction.victims),
                "moved_entries": result.compaction.moved_entries,
                "freed_bytes": result.compaction.freed_bytes,
                "short_of_bytes": result.compaction.short_of_bytes,
            }
        )

    async def _read_only(self, request: web.Request) -> web.Response:
        """Turn read-only mode on or off: {"read_only": true}."""
        body = await _json(request)
        wanted = body.get("read_only")
        if not isinstance(wanted, bool):
            raise _error(_INVALID, 'the body must be {"read_only": true} or {"read_only": false}')
        self._node.storage.space.force(wanted)
        return web.json_response({"read_only": self._node.storage.space.read_only})

    async def _accept_loss(self, request: web.Request) -> web.Response:
        """Accept the loss of this bookie's missing data: {"reason": "..."}."""
        body = await _json(request)
        reason, ledger_id = body.get("reason"), body.get("ledger_id")
        if not isinstance(reason, str) or not reason.strip():
            raise _error(_INVALID, 'the body must give a reason: {"reason": "..."}')
        if ledger_id is not None and (not isinstance(ledger_id, int) or ledger_id < 0):
            raise _error(
                _INVALID, "ledger_id must be a non-negative integer; omit it for all ledgers"
            )
        chosen = None if ledger_id is None else LedgerId(ledger_id)
        if not await self._node.storage.states.accept_loss(reason, chosen):
            raise _error(_UNAVAILABLE, "the disk is full; free some space and try again")
        return web.json_response({"accepted": True})


async def _json(request: web.Request) -> dict[str, Any]:
    try:
        body = await request.json()
    except ValueError:
        return {}
    return body if isinstance(body, dict) else {}


def _error(kind: type[web.HTTPError], text: str) -> web.HTTPError:
    return kind(text=json.dumps({"error": text}), content_type="application/json")

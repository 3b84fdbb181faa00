"""The broker's HTTP server.

- ``/healthz``: 200 while the process is running
- ``/readyz``: 200 while the broker is serving and can reach the metadata store, otherwise 503. If
  messages cannot be stored, the body says so. The status stays 200, because consumers can still use
  the broker.
- ``/metrics``: metrics in the Prometheus text format
- ``/v1/broker``: the broker's state as JSON
- ``/console``: see `broker.protocols.http.console`
- ``/registry``: see `broker.protocols.http.registry`
- ``/api``: see `broker.protocols.http.rabbitmq`
- ``/admin/v2``, ``/lookup/v2``, ``/messaging/v1``, ``/openapi.json``, ``/docs``: see
  `broker.protocols.http.rest`
"""

from http import HTTPStatus
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler
from prometheus_client.registry import Collector

from broker.protocols.handler import HandlerContext, HandlerCounters
from broker.protocols.http.console.mount import ConsoleMount
from broker.protocols.http.credentials import RABBITMQ, REGISTRY, add_challenges, authorize_pages
from broker.protocols.http.metrics import BrokerMetrics
from broker.protocols.http.rest.api import RestApi
from broker.service.administration.limits import REQUEST_BYTES
from broker.service.health import BrokerHealth
from broker.settings import BrokerSettings
from broker.topic.state.subscription_name import group_of
from magnetar import request_id
from magnetar.runtime.network import Address
from metadata.brokers import HTTP
from metadata.cluster import ClusterKeys
from serverlib.http_server import admin_runner, open_admin_port
from serverlib.operator_pages import add_operator_pages
from serverlib.runtime.tls import Tls


async def _add_allow(_request: web.Request, response: web.StreamResponse) -> None:
    """Give each 405 the header that HTTP demands. It is empty if a route refuses its own method."""
    if response.status == HTTPStatus.METHOD_NOT_ALLOWED:
        response.headers.setdefault("Allow", "")


class BrokerHttp:
    """The HTTP protocol handler. It serves health checks even while the broker is starting."""

    protocol: Final = HTTP

    def __init__(
        self,
        listen: Address,
        settings: BrokerSettings,
        health: BrokerHealth,
        keys: ClusterKeys,
        tls: Tls | None = None,
    ) -> None:
        self._listen = listen
        self._tls = tls
        self._names = settings.host_names
        self._broker_id = settings.broker_id
        self._health = health
        self._context: HandlerContext | None = None
        self.collectors: list[Collector] = []
        """Additional collectors to include in `/metrics`."""
        application = web.Application(client_max_size=REQUEST_BYTES, middlewares=[self._identify])
        ConsoleMount(lambda: self._context, keys).add_to(application)
        application.add_routes(
            [
                web.get("/healthz", self._alive),
                web.get("/readyz", self._readiness),
                web.get("/status.html", self._readiness),  # where Pulsar's probes ask
                web.get("/v1/broker", self._state),
                web.route("*", REGISTRY + r"{rest:[\s\S]*}", self._registry),
                web.route("*", RABBITMQ + r"{rest:[\s\S]*}", self._rabbitmq),
            ]
        )
        application.middlewares.append(
            authorize_pages(
                lambda: None if self._context is None else self._context.broker.access,
                needs_login=settings.access.is_enforced,
            )
        )
        application.on_response_prepare.extend((add_challenges, _add_allow))
        self._rest = RestApi(lambda: self._context)
        self._rest.add_to(application)
        add_operator_pages(
            application,
            lambda: f"broker {settings.broker_id}",
            BrokerMetrics(lambda: self._context, self.collectors),
        )
        self._runner = admin_runner(application)

    @property
    def counters(self) -> HandlerCounters:
        return HandlerCounters(
            admin_calls=self._rest.calls, admin_failed_calls=self._rest.failed_calls
        )

    async def open(self) -> Address:
        return await open_admin_port(self._runner, self._listen, self._names, self._tls)

    async def serve(self, context: HandlerContext) -> None:
        self._context = context

    async def close(self, grace_s: float | None) -> None:
        await self._runner.cleanup()

    @web.middleware
    async def _identify(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Handle a request with its request id set, and add the id to the response.

        A new id is generated if the client sent none.
        """
        if self._context is None:
            return await handler(request)
        chosen = request_id.given_or_new(
            request.headers.get(request_id.HEADER, ""), self._context.broker.random
        )
        with request_id.using(chosen):
            response = await handler(request)
        response.headers[request_id.HEADER] = chosen
        return response

    async def _registry(self, request: web.Request) -> web.Response:
        from broker.protocols.http.registry.serving import respond  # not needed for the start

        return await respond(request, self._context)

    async def _rabbitmq(self, request: web.Request) -> web.Response:
        from broker.protocols.http.rabbitmq.serving import respond  # not needed for the start

        return await respond(request, self._context, self._health)

    async def _alive(self, _: web.Request) -> web.Response:
        """Report that the process is running."""
        return web.Response(text="ok\n")

    async def _readiness(self, _: web.Request) -> web.Response:
        """Report whether the broker is ready, and if not, why."""
        if self._context is None or not self._context.broker.serving:
            return web.Response(text="not ready\n", status=503)
        if problem := await self._health.metadata_problem():
            return web.Response(text=f"not ready: {problem}\n", status=503)
        text = "ready"
        if problem := await self._health.storage_problem():
            text += f", but no messages can be stored: {problem}"
        if problem := self._health.link_problem:
            text += f"\nWARNING: {problem}"
        return web.Response(text=f"{text}\n")

    async def _state(self, _: web.Request) -> web.Response:
        """Show the state of this broker and its topics as JSON."""
        broker = None if self._context is None else self._context.broker
        topics = [] if broker is None else broker.registry.all()
        return web.json_response(
            {
                "broker_id": self._broker_id,
                "address": "" if broker is None else str(broker.address),
                "ready": broker is not None and broker.serving,
                "topics": [
                    {
                        "name": topic.name,
                        "epoch": topic.log.managed.owner.epoch,
                        "producers": len(topic.publishing.producers),
                        "end_ordinal": topic.log.end_ordinal,
                        "blocked": topic.log.managed.blocked_reason,
                        "forward_problems": topic.forward_queues.problems,
                        "subscriptions": [
                            {
                                "name": group_of(subscription.name),
                                "member": subscription.member,
                                "type": subscription.kind.name.lower(),
                                "consumers": len(subscription.consumers),
                                "backlog": subscription.backlog.messages,
                                "blocked": subscription.view.read_problem,
                            }
                            for subscription in topic.subscriptions()
                        ],
                    }
                    for topic in topics[:1_000]
                ],
            }
        )

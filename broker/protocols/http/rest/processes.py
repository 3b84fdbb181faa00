"""Routes for brokers, bookies and topic lookup."""

from contextlib import suppress
from typing import Final

from pydantic import Field

from broker.protocols.http.rest.clusters import check_own_name
from broker.protocols.http.rest.models import (
    BOUNDARIES,
    Bookie,
    Bookies,
    Drain,
    Leader,
    Lookup,
    Model,
    Page,
)
from broker.protocols.http.rest.paging import Listed, PageQuery, page_of
from broker.protocols.http.rest.route import TEXT, Call, RouteTable
from broker.protocols.http.rest.statistics import Details, Topic, topic_statistics
from broker.protocols.http.rest.urls import urls_of
from broker.service.administration import operations as ops
from magnetar import __version__
from magnetar.admin.event_values import EventList
from magnetar.admin.values import BookieInfo
from magnetar.errors import InvalidArgument, NotOwner, ResourceNotFound, TopicNotFound
from magnetar.setting import values_of
from magnetar.topic import TopicName
from metadata.brokers import BrokerRegistration, leader_of

ROUTES: Final = RouteTable()
BUNDLE: Final = "_".join(BOUNDARIES)

LoadedTopics = dict[str, dict[str, dict[str, dict[str, Topic]]]]
"""Topic statistics, keyed by namespace, bundle, domain and name."""


class ShortPage(Page):
    """A `Page` with a lower size limit, for lists of large items such as statistics."""

    page_size: int = Field(1_000, ge=1, le=1_000)


class LookupQuery(Model):
    listener_name: str = ""


async def _with_http(call: Call) -> list[BrokerRegistration]:
    return [one for one in await call.administration.members.registrations() if one.admin_address]


@ROUTES.add("GET", "/admin/v2/brokers/leaderBroker", ops.ANY_ROLE)
async def _leader(call: Call) -> Leader:
    """Get the leader, which balances the load.

    If the leader does not serve HTTP, return another broker. Tools ask for the leader only to send
    their calls there, and any broker can handle those calls.
    """
    found = await _with_http(call)
    if not found:
        raise ResourceNotFound("no broker has a registered HTTP address")
    leader = leader_of(found) or found[0]
    urls = urls_of([leader])
    return Leader(broker_id=str(leader.admin_address), service_url=urls.http or urls.https)


async def _named_broker(call: Call) -> str:
    name: str = call.path["broker"]
    by_address = {str(one.admin_address): one.broker_id for one in await _with_http(call)}
    return by_address.get(name, name)


@ROUTES.add("POST", "/admin/v2/brokers/{broker}/drain", ops.Members.drain)
async def _drain(call: Call) -> Drain:
    """Move all topics to other brokers; repeat until none is left."""
    return Drain(topics_left=await call.administration.members.drain(await _named_broker(call)))


@ROUTES.add("DELETE", "/admin/v2/brokers/{broker}/drain", ops.Members.drain)
async def _resume(call: Call) -> None:
    """Let a drained broker take topics again."""
    await call.administration.members.drain(await _named_broker(call), resume=True)


@ROUTES.add("GET", "/admin/v2/brokers/health", ops.ANYBODY, media=TEXT)
async def _health(call: Call) -> str:
    """Return `ok` if this broker is serving."""
    if not call.broker.serving:
        raise NotOwner("this broker is not serving")
    return "ok"


@ROUTES.add("GET", "/admin/v2/brokers/ready", ops.ANYBODY, media=TEXT)
async def _ready(call: Call) -> str:
    """Return `ok` if this broker is serving and connected to the metadata store."""
    if not call.broker.ready:
        raise NotOwner("this broker is not ready; see /readyz for the reason")
    return "ok"


@ROUTES.add("GET", "/admin/v2/brokers/configuration/runtime", ops.ANY_ROLE)
async def _configuration(call: Call) -> dict[str, str]:
    """Get the effective settings of this broker."""
    return {key: str(value) for key, value in values_of(call.broker.settings)}


@ROUTES.add("GET", "/admin/v2/brokers/configuration/values", ops.ANY_ROLE)
async def _changed_configuration(_: Call) -> dict[str, str]:
    """Get the settings changed at runtime; always empty."""
    return {}


@ROUTES.add(
    "GET",
    "/admin/v2/broker-stats/topics",
    ops.SEEING_STATE,
    response=LoadedTopics,
    query=ShortPage,
)
async def _loaded_topics(call: Call) -> Listed:
    """Get the statistics of the topics that this broker serves."""
    names, link = page_of((topic.name for topic in call.broker.registry.all()), call.query)
    found: LoadedTopics = {}
    for name in map(TopicName.parse, names):
        with suppress(TopicNotFound):  # deleted meanwhile
            stats = await call.administration.topics.stats(name.full)
            domains = found.setdefault(f"{name.tenant}/{name.namespace}", {BUNDLE: {}})[BUNDLE]
            topics = domains.setdefault(name.full.partition(":")[0], {})
            topics[name.full] = topic_statistics(stats, Details())
    return Listed(found, link)


@ROUTES.add("GET", "/admin/v2/brokers/version", ops.ANY_ROLE, media=TEXT)
async def _version(_: Call) -> str:
    """Get Magnetar's version."""
    return __version__


# `{cluster}` also matches `version` and the other names above, so this route must follow theirs.
@ROUTES.add("GET", "/admin/v2/brokers", ops.ANY_ROLE)
@ROUTES.add("GET", "/admin/v2/brokers/{cluster}", ops.ANY_ROLE)
async def _brokers(call: Call) -> list[str]:
    """List the live brokers."""
    check_own_name(call)
    return [str(one.admin_address) for one in await _with_http(call)]


@ROUTES.add("GET", "/admin/v2/bookies/all", ops.Members.bookies)
async def _bookies(call: Call) -> Bookies:
    """List all bookies, including those that are down."""
    found = await call.administration.members.bookies()
    return Bookies(bookies=[Bookie(bookie_id=one.bookie_id) for one in found])


@ROUTES.add("GET", "/admin/v2/bookies/usage", ops.ClusterView.bookie_usage)
async def _bookie_usage(call: Call) -> list[BookieInfo]:
    """List all bookies with their addresses, ledgers and space."""
    return await call.administration.cluster.bookie_usage()


@ROUTES.add("GET", "/admin/v2/events", ops.EventListing.list, query=PageQuery)
async def _events(call: Call) -> EventList:
    """List servers that came and went, takeovers, repairs and failovers, newest first."""
    return await call.administration.events.list(call.query.request())


@ROUTES.add(
    "GET",
    "/lookup/v2/topic/{domain}/{tenant}/{namespace}/{topic}",
    ops.LOOKING_UP,
    query=LookupQuery,
)
async def _lookup(call: Call) -> Lookup:
    """Look up the broker that serves a topic."""
    found = await call.broker.lookup_with_probe(call.principal, call.topic)
    return await lookup_result(call, found.owner_address)


async def lookup_result(call: Call, owner_address: str) -> Lookup:
    brokers = await call.administration.members.registrations()
    owners = [one for one in brokers if str(one.address) == owner_address]
    listener = call.query.listener_name.lower()
    pulsar = next((one.pulsar_urls(listener) for one in owners), ("", ""))
    if listener and not any(pulsar) and not all(listener in one.listeners for one in owners):
        raise InvalidArgument(
            f"the topic's broker has no listener {listener!r}; start it with --listener"
        )
    urls = urls_of(owners, listener)
    broker_url, broker_url_tls = pulsar if any(pulsar) else (urls.grpc, urls.grpc_tls)
    return Lookup(
        broker_url=broker_url,
        broker_url_tls=broker_url_tls,
        native_url=urls.grpc or urls.grpc_tls,
        http_url=urls.http,
        http_url_tls=urls.https,
    )


@ROUTES.add(
    "GET",
    "/lookup/v2/topic/{domain}/{tenant}/{namespace}/{topic}/bundle",
    ops.Tenants.get_namespace,
    media=TEXT,
)
async def _bundle(call: Call) -> str:
    """Get the bundle of a topic; a namespace has only one."""
    await call.administration.tenants.get_namespace(call.path["tenant"], call.path["namespace"])
    return BUNDLE

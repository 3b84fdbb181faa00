"""Creates and closes the parts through which a client talks to brokers."""

from dataclasses import replace
from random import Random

from magnetar.default_namespace import DefaultNamespace
from magnetar.links.broker_channels import BrokerChannels
from magnetar.links.connection_settings import ConnectionSettings
from magnetar.links.event_loop import EventLoopGuard
from magnetar.links.multiplexing import MultiplexedCalls
from magnetar.links.owner_lookup import OwnerLookup
from magnetar.links.retries import OperationRetries
from magnetar.links.service_url import ServiceUrl
from magnetar.links.sites import Sites
from magnetar.links.stream_opener import StreamOpener
from magnetar.runtime.clock import Clock


class Connections:
    """Connections to brokers, shared by all producers and consumers of a client.

    `channels` connects to brokers, `lookup` finds the owners of topics, and `streams` opens streams
    to them. Each uses only those before it.
    """

    def __init__(
        self, url: ServiceUrl, settings: ConnectionSettings, clock: Clock, random: Random
    ) -> None:
        self.url = url
        self.settings = settings
        self.clock = clock
        self.random = random
        self.default_namespace = DefaultNamespace()
        self.event_loop = EventLoopGuard()
        self.sites = sites = Sites(url, settings.site_switch_s, settings.site_provider, clock)
        multiplexed = MultiplexedCalls(
            clock, settings.keep_alive_ms, keep_open=settings.acts_for_callers
        )
        self.channels = channels = BrokerChannels(
            url, settings, clock, random, event_loop=self.event_loop, on_replaced=multiplexed.retire
        )
        self.retries = retries = OperationRetries(
            settings, clock, random, is_first_contact=lambda: not channels.reached_broker
        )
        self.lookup = OwnerLookup(settings, clock, channels=channels, sites=sites, retries=retries)
        self.streams = StreamOpener(
            settings,
            clock,
            channels=channels,
            multiplexed=multiplexed,
            lookup=self.lookup,
            sites=sites,
            retries=retries,
        )

    async def close(self) -> None:
        """Close all connections and their streams."""
        await self.channels.stop_connecting()
        await self.sites.close()
        await self.streams.close()
        await self.channels.pool.close()

    def to_each_site(self) -> list[Connections]:
        """Return new connections for each site in the service URL. The caller closes them."""
        settings = replace(self.settings, site_provider=None)
        sites = [
            Connections(ServiceUrl(site, self.url.tls), settings, self.clock, self.random)
            for site in self.url.sites
        ]
        for connections in sites:
            connections.channels.brokers.inherit(self.channels.brokers)
        return sites

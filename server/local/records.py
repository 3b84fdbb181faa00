"""Writes a local cluster's name, quorums and peers to its metadata, which needs no broker."""

from server.cluster_commands import initialize_metadata
from server.local.layout import Layout
from server.security import Security
from tenants.clusters import ClusterAdministration


async def initialize(name: str, layout: Layout) -> None:
    url = layout.store.metadata_url
    policies = [f"{policy}={value}" for policy, value in layout.quorums.items()]
    await initialize_metadata(url, Security(), policies)
    async with Security().session(url, None) as store:
        await ClusterAdministration(store).rename(name)


async def join(first: Layout, second: Layout) -> None:
    """Register each cluster as a peer of the other, or bring its address there up to date."""
    async with (
        Security().session(first.store.metadata_url, None) as first_store,
        Security().session(second.store.metadata_url, None) as second_store,
    ):
        at_first = ClusterAdministration(first_store)
        at_second = ClusterAdministration(second_store)
        await _register(at_first, peer=at_second, service_url=second.service_url)
        await _register(at_second, peer=at_first, service_url=first.service_url)


async def _register(
    site: ClusterAdministration, *, peer: ClusterAdministration, service_url: str
) -> None:
    name = (await peer.list())[0].name
    if any(known.name == name and not known.local for known in await site.list()):
        await site.update(name, {"service_url": service_url})
    else:
        await site.create(name, {"service_url": service_url})

"""The cost of the rounds in which clusters share their settings."""

from __future__ import annotations

from broker.peers.sharing import REPEATED_PER_ROUND, Sharing, _Peer
from tenants.shared_settings import Stamped
from tests.broker.peers.sites import sites
from tests.metadata.reads import recorded_reads
from tests.support.waiting import eventually

BOTH = {"replication_clusters": "east,west"}


async def test_rounds_without_changes_read_no_settings_at_either_site(monkeypatch):
    rounds = []
    exchange = Sharing._exchange

    async def counted(sharing, peer, offers, **options):
        await exchange(sharing, peer, offers, **options)
        if offers:
            rounds.append(peer)

    async def three_rounds():
        rounds.clear()
        await eventually(lambda: min(rounds.count("east"), rounds.count("west")) >= 3)

    monkeypatch.setattr(Sharing, "_exchange", counted)
    async with sites("east", "west") as (east, west):
        await east.admin.namespaces.create("public/shared", BOTH)
        await eventually(lambda: west.admin.policies.get(namespace="public/shared"), BOTH)
        await three_rounds()
        for site in (east, west):
            await site.node.broker.inventory.settle()
            await site.node.broker.parts.replication_scanner.scan()
        reads = [recorded_reads(site.node._store) for site in (east, west)]

        await three_rounds()

        folders = ("/tenants", "/policies", "/deleted")
        assert [path for some in reads for path in some if path.startswith(folders)] == []


def test_a_round_has_the_changes_after_their_parents_and_a_few_other_settings():
    others = [f"tenant-{number}" for number in range(3 * REPEATED_PER_ROUND)]
    changed = ["acme", "acme/shop", "persistent://acme/shop/orders"]
    sent = {name: [] for name in (*others, *changed)}
    peer = _Peer(offers=sent | {changed[-1]: [Stamped(1, "east", "key", "1")]}, sent=sent)

    assert [*peer.due()] == [*others[:REPEATED_PER_ROUND], *changed]

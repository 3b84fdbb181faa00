"""Restores the metadata of a `World` whose bookies and objects stay as they are."""

from broker.service.administration.backups.unclaimed import Ledgers
from ledger.position import BEFORE_FIRST
from magnetar.entry import EntryView, parse_prefix
from metadata import paths
from metadata.restorations import Restorations
from tests.broker.world import TOPIC, Node, World
from tests.metadata.backups import Nodes, copy_of


async def backup_of(made: World) -> Nodes:
    nodes = await copy_of(made.ground.session)
    return {
        path: value for path, value in nodes.items() if not path.startswith(paths.BROKERS + "/")
    }


async def collect_garbage(made: World) -> None:
    """Let the bookies delete the ledgers that have no record."""
    for name in made.ground.names:
        ledgers = made.ground.bookies[name].ledgers
        for ledger_id in [*ledgers]:
            if not await made.ground.ledgers.exists(ledger_id):
                del ledgers[ledger_id]


async def restore(made: World, backup: Nodes, *, is_noticed: bool = True) -> None:
    """Kill the brokers, and put the backup in place of the metadata."""
    for node in [*made.nodes]:
        await made.kill(node)
    await collect_garbage(made)
    session, ledgers = made.ground.session, made.ground.ledgers
    seen = max(await ledgers.next_id(), (await Restorations(session).read()).end)
    for path, value in sorted((await backup_of(made)).items(), reverse=True):
        if path in backup:
            await session.put(path, backup[path], (await session.get(path)).version)
        elif value:
            await session.delete(path)
    for path in sorted(backup.keys() - (await backup_of(made)).keys()):
        await session.create(path, backup[path])
    if is_noticed:
        await Restorations(session).note(await ledgers.next_id(), seen, 1)
    else:
        await ledgers.skip_to(seen + 1_000)  # as the clock does


def administration(node: Node) -> Ledgers:
    broker = node.broker
    store = broker.parts.offloading and broker.parts.offloading.store
    return Ledgers(
        node.session, broker.ledgers, broker.catalog, broker.resolver, store, node.broker.spawn
    )


async def payloads(node: Node, name: str = TOPIC) -> list[bytes]:
    """Read the topic's whole log, without the tail cache."""
    log, at, found = (await node.topic(name)).log.managed, BEFORE_FIRST, []
    while entries := await log.read(at, 100, 1 << 20):
        found += [
            one for entry in entries for one in EntryView(parse_prefix(entry.body)[1]).payloads()
        ]
        at = log.position_after(entries[-1].position)
    return found

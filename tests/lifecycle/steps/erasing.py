"""An operator deletes a topic, and erases all that is deleted."""

from magnetar.errors import StorageError
from tests.lifecycle.checks import check_all
from tests.lifecycle.reading import check_readable
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.registry import active_site, step
from tests.lifecycle.verdict import GONE, MANUAL, listed, require
from tests.lifecycle.world import World

TOPIC = "persistent://public/default/secrets"
"""A topic outside the model, because the model's payloads are too short to be found in a file."""


@step(1.5, active_site)
async def erase(world: World, site: Site) -> None:
    """The deleted bytes leave the disks and the objects, and every other message stays."""
    secret, admin = b"secret %d" % world.random.getrandbits(64), site.admin
    await admin.topics.create(TOPIC, world.random.choice((0, 2)))
    async with await site.operator.create_producer(TOPIC) as producer:
        await producer.send(secret)
        await producer.send(secret, deliver_after=3_600)
    if world.chance(0.5):
        world.note("during an upload")
        await admin.topics.offload(TOPIC)
    require(_holders(site, secret), MANUAL, f"the disks of {site} lack a confirmed message")
    await admin.topics.delete(TOPIC, force=True)

    try:
        done = await admin.ledgers.erase(TOPIC)
    except StorageError as error:
        require("from before a restore" in str(error), MANUAL, str(error))
        world.note("objects from before a restore stay")
    else:
        peers = {one.name for one in done.copies if one.kind == "peer"}
        expected = {one.name for one in world.sites if one is not site and world.replicating}
        require(peers >= expected, MANUAL, f"the erasure names only the peers {listed(peers)}")

    left = _holders(site, secret)
    require(not left, GONE, f"after the erasure, {listed(left)} of {site} has the deleted bytes")
    await check_all(world)
    await check_readable(world)


def _holders(site: Site, secret: bytes) -> set[str]:
    files = (file for disk, _ in site.data.disks for file in disk.files.values())
    objects = site.data.objects.objects
    return {
        *(file.name for file in files if secret in file.content),
        *(key for key, content in objects.items() if secret in content),
    }

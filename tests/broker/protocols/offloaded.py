"""A topic whose messages are in the object store."""

from tests.broker.offloading import moved_to_store

BODIES = [b"%d" % number * 200 for number in range(6)]


async def offload(node, name, *, unload=False):
    topic = node.broker.registry.get(f"persistent://public/default/{name}")
    await moved_to_store(topic)
    if unload:
        await node.broker.unload(topic)
    return topic

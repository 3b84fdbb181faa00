"""Devices and a queue that talk through `amq.topic`, in a namespace that lasts for one step."""

from tests.broker.protocols.amqp import raw as amqp
from tests.broker.protocols.mqtt import raw as mqtt
from tests.lifecycle.sites import KEY, Site
from tests.lifecycle.steps.operating import restart_broker, restart_site
from tests.lifecycle.steps.registry import sites, step
from tests.lifecycle.verdict import LOST, MANUAL, repeat_check, require
from tests.lifecycle.world import World

NAMESPACE, QUEUE = "public/joined", "readings"
TOPIC = f"persistent://{NAMESPACE}/mqtt"


def _worker(world: World, site: Site):
    address = world.random.choice(site.amqp_addresses)
    return amqp.connected(address, "root", f"token:{KEY.sign({'sub': 'root'})}", NAMESPACE)


def _device(world: World, site: Site):
    login = {"user": f"{NAMESPACE}/root", "password": f"token:{KEY.sign({'sub': 'root'})}"}
    address = world.random.choice(site.mqtt_addresses)
    return mqtt.connected(address, "lamp", **login, **mqtt.PERSISTENT)


@step(1.5, sites)
async def join_mqtt_to_exchange(world: World, site: Site) -> None:
    """Readings wait for a full queue, and commands for their device, while brokers restart."""
    await site.admin.namespaces.create(NAMESPACE, policies={"mqtt_joins_amq_topic": True})
    readings, commands = ([b"%d" % world.new_number() for _ in range(4)] for _ in range(2))
    async with _worker(world, site) as worker, _device(world, site) as device:
        await worker.declare(QUEUE, max_length=2, overflow="reject-publish")
        await worker.bind(QUEUE, "amq.topic", "lamp.out")
        await device.subscribe("lamp/in")
        require(not await device.publish("lamp/out", *readings), MANUAL, "a reading is refused")
        await device.disconnect()
        await worker.publish("lamp.in", *commands, exchange="amq.topic")
        await worker.close()
    await world.random.choice((restart_broker, restart_site))(world, site)
    async with _worker(world, site) as worker:
        missing = {*readings}

        async def take_readings() -> None:
            missing.difference_update(await worker.drained(QUEUE))
            require(not missing, LOST, f"the queue at {site} lacks the readings {sorted(missing)}")

        await repeat_check(take_readings)
        await worker.delete(QUEUE)
        await worker.close()
    async with _device(world, site) as device:
        await device.publish("lamp/in", b"end")
        got = [(await device.peek()).payload]
        while got[-1] != b"end":
            got.append((await device.peek()).payload)
        require(got[:-1] == commands, LOST, f"the device at {site} got {got}, not {commands}")
        await device.disconnect()
    await site.admin.topics.delete(TOPIC, force=True)
    await site.admin.namespaces.delete(NAMESPACE)

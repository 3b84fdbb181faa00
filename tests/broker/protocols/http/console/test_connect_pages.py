"""The page `connect`. `tests/interop/rocketmq_clients` runs the program for RocketMQ."""

from pathlib import Path

import aiohttp
import pytest

from broker.protocols.http.console.addresses import outside_addresses, requested_address
from broker.protocols.http.console.pages.connect_pages import FAMILIES
from magnetar.runtime.network import Address
from tests.broker.protocols.http.console.first_programs import (
    SET_UPS,
    SetUp,
    program_in,
    reader_of,
)
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import (
    Visitor,
    World,
    namespace_of,
    tenant_of,
)
from tests.programs import needs
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

extended = pytest.mark.extended


@extended
@needs("curl", "jq")
@pytest.mark.parametrize("set_up", SET_UPS, ids=str)
async def test_each_program_publishes_and_receives(set_up: SetUp, tmp_path: Path) -> None:
    async with reader_of(set_up, tmp_path) as reader:
        for family in sorted(FAMILIES.keys() - {"rocketmq"}):
            await reader.run(family)


@pytest.mark.extended
async def test_a_port_has_its_advertised_address_or_names_its_option() -> None:
    async with (
        InProcessCluster() as made,
        made.broker("b1", advertised=Address("localhost", 0), mqtt_port=0) as node,
        Visitor(f"http://{node.admin_address}/console/") as visitor,
    ):
        mqtt, kafka = [await visitor.get("connect", client=one) for one in ("mqtt", "kafka")]

        assert f'connect("localhost", {node.mqtt_address.port})' in program_in(mqtt.html)
        assert "MAGNETAR_" not in mqtt.text
        assert "--kafka-port 9092" in kafka.text and "pre" not in kafka.tags


@extended
async def test_the_addresses_work_from_where_the_browser_is(tmp_path: Path) -> None:
    (tmp_path / "grpc").write_bytes("127.0.0.1:7000\r\n".encode("utf-8-sig"))
    (tmp_path / "amqp").write_text("0.0.0.0:7001")
    (tmp_path / "mqtt").write_text("127.0.0.1:7002")
    (tmp_path / "pulsar").write_text("$(id):1")
    options = {"published_addresses": tmp_path, "amqp_port": 0, "kafka_port": 0}
    listeners = {"near": Address("127.0.0.1", 7003), "far": Address("far.invalid", 7004)}
    async with (
        InProcessCluster() as made,
        made.broker("b1", kafka_listeners=listeners, **options) as node,
        aiohttp.ClientSession(f"http://{node.admin_address}") as http,
    ):

        async def page(client, host="localhost:18080", **query):
            query["client"] = client
            async with http.get("/console/connect", params=query, headers={"Host": host}) as shown:
                return await shown.text()

        assert '"magnetar://127.0.0.1:7000"' in program_in(await page("sdk"))
        assert str(node.address) in program_in(await page("sdk", network="inside"))
        assert str(node.address) in program_in(await page("sdk", host=str(node.admin_address)))
        assert "'http://localhost:18080/" in program_in(await page("http"))
        assert '"localhost",\n    7001' in program_in(await page("rabbitmq"))
        assert '"127.0.0.1:7003"' in program_in(await page("kafka"))
        assert "--mqtt-port 1883" in await page("mqtt")
        assert "write one line HOST:PORT" in await page("pulsar")
        (tmp_path / "grpc").write_text("127.0.0.1:7005")
        assert ":7005" in program_in(await page("cli"))


@pytest.mark.parametrize(
    "headers",
    [{"Host": "a'$(id)':80"}, {"Host": "a"}, {"Host": "a:8443", "X-Forwarded-Proto": "https"}, {}],
)
def test_the_address_of_an_http_proxy_or_an_odd_one_is_not_offered(headers) -> None:
    on_loopback = Address("127.0.0.1", 8080)

    assert outside_addresses([], "http", requested_address(headers), on_loopback) == []


@extended
@needs("chromedriver")
async def test_a_tenant_copies_a_program_for_its_namespace(world: World, user: User) -> None:
    own, other = await world.topic(), await world.topic()
    await user.sign_in(world, tenant_of(own))
    await user.follow("Connect a client")
    await user.sees(f"{namespace_of(own)}/hello-sdk")
    assert tenant_of(other) not in await user.browser.run("return document.body.innerHTML")

    await user.follow("Command line")
    await user.follow("Password")
    await user.sees("MAGNETAR_PASSWORD")
    for preparation in ("", "delete Navigator.prototype.clipboard"):  # as without HTTPS
        await user.follow("HTTP" if preparation else "Python SDK")
        await user.browser.run(preparation)
        await user.press("Copy")
        await user.sees("Copied.")
        await user.browser.run("namespace.value = ''")
        await user.browser.type("//input[@id='namespace']", "\ue009v")  # Ctrl-V
        pasted, shown = await user.browser.run("return [namespace.value, program.textContent]")
        assert pasted.split() == shown.split()

    for namespace, warning in (
        (namespace_of(other), "may not produce and consume"),
        (f"{tenant_of(other)}/missing", "may not produce and consume"),
        (f"{tenant_of(own)}/missing", "does not exist"),
        ("a/$(b)", "Invalid namespace name"),
    ):
        await user.browser.run("namespace.value = arguments[0]", namespace)
        await user.mark_page()
        await user.press("Use")
        await eventually(user.has_reloaded)
        await user.sees(warning)

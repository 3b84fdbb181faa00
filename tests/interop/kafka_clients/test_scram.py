"""kafka-configs.sh manages SCRAM users, and the Java client and kcat log in as them."""

import secrets

import pytest

from tests.interop.kafka_clients.tools import MODULE, run, tool, topic

__all__ = ["tool", "topic"]

pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_a_user_of_kafka_configs_logs_in(deployment, servers, tool, topic, tmp_path, mechanism):
    if deployment == "kafka":
        pytest.skip("the Kafka of these tests has no SASL listener")
    name = f"u{secrets.token_hex(4)}"
    user = f"--entity-type users --entity-name {name}"
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism}
    jaas = f'{MODULE} required username="public/default/{name}" password="sesame";'
    (config := tmp_path / "client.properties").write_text(
        "".join(f"{key}={value}\n" for key, value in (login | {"sasl.jaas.config": jaas}).items())
    )
    login |= {"sasl.username": name, "sasl.password": "sesame"}
    kcat = ("kcat", "-b", servers, *(f"-X{key}={value}" for key, value in login.items()))

    tool("ConfigCommand", f"{user} --alter --add-config {mechanism}=[password=sesame]")

    assert f"{mechanism}=iterations=4096" in tool("ConfigCommand", f"{user} --describe")
    assert name in tool("ConfigCommand", "--entity-type users --describe")
    tool("ConsoleProducer", f"--topic {topic} --command-config {config}", "hello")
    assert run(*kcat, "-C", "-t", topic, "-c1").split() == ["hello"]

    tool("ConfigCommand", f"{user} --alter --delete-config {mechanism}")

    with pytest.raises(AssertionError, match="the user name or the password is wrong"):
        tool("TopicCommand", f"--list --command-config {config}")

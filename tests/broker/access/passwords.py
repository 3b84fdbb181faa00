"""Users with passwords, in a file or in the metadata."""

from pathlib import Path

from typer.testing import CliRunner

from broker.protocols.credentials import password_header
from broker.settings import AuthenticationLimits
from magnetar.cli.app import app

PATIENT = AuthenticationLimits(timeout_s=60)
# Hashes of `test12`, from mosquitto_passwd and from RabbitMQ's guide to passwords
MOSQUITTO_6 = (
    "$6$byis6ht/fPhnnVCL$ZZcAXtVgYaCuyrfKFrvcCYwhkqkM7Gf442gEemnv+YyXY26JP1y322nmf6miyrPGekEwoc3N0"
    "mMLo1rk4FIUVA=="
)


def users(file: Path, *arguments: str, given: str = "") -> str:
    return (
        CliRunner()
        .invoke(app, ["users", *arguments, "--file", str(file)], given, catch_exceptions=False)
        .stdout
    )


async def role_of(node, name: str, password: str, tenant: str = "") -> str:
    return (
        await node.broker.access.principal("p", password_header(name, password), b"", tenant)
    ).role

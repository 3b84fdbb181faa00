"""Runs each scenario of the Java and the Go program against each deployment."""

import os
from collections.abc import Iterator
from contextlib import closing

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from tests.interop.pulsar_clients import deployments, programs
from tests.interop.pulsar_clients.deployments import Deployment

DEPLOYMENTS = os.environ.get("DEPLOYMENTS", "plain secured").split()
pytestmark = pytest.mark.timeout(150, func_only=True)


@pytest.fixture(scope="module", params=DEPLOYMENTS)
def deployment(request, tmp_path_factory) -> Iterator[Deployment]:
    with getattr(deployments, request.param)(tmp_path_factory.mktemp(request.param)) as running:
        yield running


@pytest.fixture(scope="module")
def runner() -> Iterator[programs.Runner]:
    with closing(programs.Runner()) as running:
        yield running


@pytest.fixture(scope="module")
def encryption_keys(tmp_path_factory) -> dict[str, str]:
    key, folder = rsa.generate_private_key(65537, 2048), tmp_path_factory.mktemp("keys")
    private, public = folder / "private.pem", folder / "public.pem"
    private.write_bytes(
        key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    )
    public.write_bytes(
        key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    )
    return {"PRIVATE_KEY": str(private), "PUBLIC_KEY": str(public)}


@pytest.mark.parametrize(("client", "scenario"), programs.scenarios())
def test_scenario(deployment, client, scenario, encryption_keys, runner):
    if scenario.lower().startswith("token") and not deployment.key:
        pytest.skip("this deployment has no tokens")
    settings = deployment.new_namespace(f"{client}-{scenario}") | encryption_keys

    assert runner.passes(client, scenario, settings, deployment)

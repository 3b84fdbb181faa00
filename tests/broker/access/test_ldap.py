"""The LDAP provider against OpenLDAP."""

import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from broker.access.providers.ldap import LdapProvider
from broker.settings import AuthenticationLimits, LdapSettings
from magnetar import AuthenticationBasic
from magnetar.authentication.basic import basic_header
from magnetar.errors import ConnectionFailed, Unauthorized
from magnetar.identity import Credentials, Identity
from tests.broker.access.guarded import (
    ORDERS,
    QUICK,
    TENANTS,
    WAIT_MS,
    access,
    client,
    get,
    prepare,
)
from tests.certificates import Authority
from tests.ldap_directory import PASSWORD, running_directory
from tests.programs import needs
from tests.support.cluster import InProcessCluster

pytestmark = [pytest.mark.slow, needs("slapd")]


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[LdapSettings]:
    with running_directory(tmp_path) as settings:
        yield settings


async def identify(settings: LdapSettings, name: str = "alice", **changes: Any) -> Identity | None:
    provider = LdapProvider(replace(settings, **changes), AuthenticationLimits(timeout_s=6))
    return await provider.identify(Credentials(username=name, password=PASSWORD))


async def test_groups_become_roles_over_starttls_and_ldaps(directory: LdapSettings) -> None:
    for url in directory.urls:
        found = await identify(directory, " ALICE", urls=(url,))
        assert found == Identity("ldap:alice", groups=("boss", "unix"))
    assert await identify(directory, "root") == Identity("ldap:root")


async def test_a_group_may_have_a_number_sign(directory: LdapSettings) -> None:
    roles = ("a=CN=C# Devs,o=shop", "b=CN=C\\# Devs,o=shop")
    assert (await identify(directory, group_roles=roles)).groups == ("a", "b")


async def test_the_authority_may_be_in_utf_16(directory: LdapSettings) -> None:
    file = Path(directory.trust_certs)
    file.write_text(file.read_text(), "utf-8-sig")
    assert await identify(directory)


async def test_a_name_is_not_a_filter(directory: LdapSettings) -> None:
    for name in ("ali*", "*", "alice)(uid=*", "\\61lice", "alice\0", "é"):
        assert await identify(directory, name) is None


async def test_the_server_must_prove_its_name(directory: LdapSettings, tmp_path: Path) -> None:
    for url in directory.urls:
        with pytest.raises(ConnectionFailed, match="Hostname mismatch"):
            await identify(directory, urls=(url.replace("127.0.0.1", "localhost"),))
        with pytest.raises(ConnectionFailed, match="CERTIFICATE_VERIFY_FAILED"):
            await identify(directory, urls=(url,), trust_certs=Authority(tmp_path / "other").path)


async def test_a_silent_server_is_passed_over(directory: LdapSettings) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = (f"ldaps://127.0.0.1:{silent.getsockname()[1]}", directory.urls[0])
        assert await identify(directory, urls=urls)


async def test_a_wrong_search_password_is_not_blamed_on_the_user(directory: LdapSettings) -> None:
    Path(directory.bind_password_file).write_text("outdated")
    with pytest.raises(ConnectionFailed, match="refuses --ldap-bind-dn"):
        await identify(directory)


async def test_a_user_has_a_role_while_in_its_group(
    made: InProcessCluster, directory: LdapSettings, tmp_path: Path
) -> None:
    async with (
        made.broker("b1", access=access(ldap=directory, limits=QUICK)) as node,
        client(node, authentication=AuthenticationBasic("alice", PASSWORD)) as alice,
    ):
        await prepare(node)
        for password, status in ((PASSWORD, 403), ("guess", 401), ("", 401)):
            assert (await get(node, TENANTS, basic_header("root", password)))[0] == status
        consumer = await alice.subscribe(ORDERS, "s")

        (tmp_path / "o=shop" / "cn=shop admins.ldif").unlink()  # slapd's database
        with pytest.raises(Unauthorized, match="role 'ldap:alice' lacks the grant"):
            await consumer.receive(WAIT_MS)

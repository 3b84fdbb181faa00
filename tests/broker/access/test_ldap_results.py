"""Results that other directories than OpenLDAP give, and group roles in a variable."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest
import typer
from typer.testing import CliRunner

from broker.access.providers.ldap import LdapProvider, exceptions
from broker.settings import AuthenticationLimits, LdapSettings
from magnetar.cli.operating.option_groups import with_options
from magnetar.errors import ConnectionFailed, Unauthorized
from magnetar.identity import Credentials
from server.commands.access_options import ACCESS_OPTIONS

ALICE = {"type": "searchResEntry", "dn": "uid=alice,o=x", "raw_attributes": {"uid": [b"alice"]}}


@pytest.mark.parametrize(
    "result, of_searcher, error",
    [
        (49, False, Unauthorized),
        (53, False, Unauthorized),
        (19, False, Unauthorized),
        (51, False, ConnectionFailed),
        (53, True, ConnectionFailed),
    ],
)
async def test_a_disabled_or_locked_user_is_no_outage(tmp_path, result, of_searcher, error):
    (tmp_path / "password").write_text("searching")
    settings = LdapSettings(
        ("ldap://127.0.0.1",), "o=x", "uid", "cn=search,o=x", str(tmp_path / "password")
    )
    failure = exceptions.LDAPOperationResult(result=result)
    connection = Mock(response=[ALICE])
    connection.rebind.side_effect = [failure] if of_searcher else [True, failure]
    provider = LdapProvider(settings, AuthenticationLimits())
    provider._connected = lambda _server: nullcontext(connection)

    with pytest.raises(error):
        await provider.identify(Credentials(username="alice", password="secret"))


@pytest.mark.parametrize("separator", [" ", "\n"])
def test_a_variable_may_name_groups_with_spaces(separator):
    roles, found = ["boss=cn=Shop Admins, ou=groups,o=x", "unix=cn=unix,o=x"], []
    app = typer.Typer()

    def command(context: typer.Context):
        found.extend(context.params["ldap_group_role"])

    declare = app.command(context_settings={"auto_envvar_prefix": "X"})
    declare(with_options(*ACCESS_OPTIONS)(command))
    CliRunner().invoke(
        app, env={"X_LDAP_GROUP_ROLE": separator.join(roles)}, catch_exceptions=False
    )

    assert found == roles

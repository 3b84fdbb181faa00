"""A port, policy, limit or action that the product gains must get an entry in this package."""

from dataclasses import fields

from broker.node import _OPTIONAL_HANDLERS
from metadata.brokers import GRPC, HTTP
from tenants.permissions import ACTIONS, ADMIN
from tenants.policies import SETTINGS
from tenants.tenant_limits import TenantLimits
from tests.ports import limits, permissions, revocations, spellings, tenant_limits  # noqa: F401
from tests.ports.drivers import DRIVERS
from tests.ports.exceptions import EXCEPTIONS, PORT_NAMES, ROWS
from tests.ports.rules import NOT_PER_PORT, OF_TENANT, RULES


def test_every_port_has_a_driver():
    assert {*DRIVERS} == {*PORT_NAMES} == {GRPC, HTTP, *_OPTIONAL_HANDLERS}


def test_every_policy_limit_and_action_has_a_check_or_a_reason_for_none():
    existing = {one.name for one in SETTINGS} | {ADMIN, *ACTIONS}
    existing |= {OF_TENANT + one.name for one in fields(TenantLimits)}
    checked = {name for rule in RULES.values() for name in rule.covers}

    assert checked | {*NOT_PER_PORT} == existing
    assert not checked & {*NOT_PER_PORT}


def test_every_exception_names_a_rule_and_a_port_once():
    assert not {
        (rule, port) for rule, port in EXCEPTIONS if rule not in RULES or port not in DRIVERS
    }
    assert len(EXCEPTIONS) == sum(len(row.rules) * len(row.ports) for row in ROWS)

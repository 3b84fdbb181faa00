"""AMQP connections with the token of a role."""

from tests.broker.access.guarded import KEY
from tests.broker.protocols.amqp.raw import connected


def token(role: str, **claims) -> str:
    return f"token:{KEY.sign({'sub': role, **claims})}"


def as_role(node, role: str, **claims):
    return connected(node.amqp_address, role, token(role, **claims), "shop/sales")

"""The connections and streams that a broker has admitted."""

PASSWORD = "a long password"
PORTS = {f"{name}_port": 0 for name in ("pulsar", "kafka", "amqp", "mqtt", "rocketmq")}


async def listed(admin, **filters):
    found = await admin.connections.list(**filters)
    assert not found.page.unanswered
    return found.connections


def admitted(*nodes, role="app"):
    """Return the open streams of a role. An idle connection is checked too, but has no tenant."""
    return [
        one
        for node in nodes
        for one in (*node.broker.parts.reauthorizer._open, *node.broker.parts.reauthorizer._new)
        if not one.session.closed and one.principal.role == role and one.resource.tenant
    ]

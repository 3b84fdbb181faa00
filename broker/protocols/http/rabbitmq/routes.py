"""The table of all routes, and the calls that are refused."""

from typing import Final

from broker.protocols.http.rabbitmq import (
    bindings,
    cluster,
    connections,
    definitions,
    exchanges,
    health,
    messages,
    permissions,
    policies,
    queues,
    users,
    virtual_hosts,
)

ROUTES: Final = (
    *virtual_hosts.ROUTES,
    *queues.ROUTES,
    *exchanges.ROUTES,
    *bindings.ROUTES,
    *messages.ROUTES,
    *policies.ROUTES,
    *connections.ROUTES,
    *users.ROUTES,
    *permissions.ROUTES,
    *definitions.ROUTES,
    *cluster.ROUTES,
    *health.ROUTES,
)

_LINKS: Final = "shovels and federation are not supported; replicate the namespace to a cluster"
UNSUPPORTED: Final = {
    "shovels": _LINKS,
    "federation-links": _LINKS,
    "parameters": f"runtime parameters, {_LINKS}",
    "topic-permissions": "topic permissions are not supported; give permissions on exchanges",
    "channels": "channels are not listed; use /api/connections or /api/consumers",
    "vhost-limits": "a virtual host has no limits; use `magnetar admin tenants set-limits`",
    "user-limits": "a user has no limits; use `magnetar admin tenants set-limits`",
}
"""Why a request without a route is refused, by the first or last part of its path."""

"""Routes for the namespace policies of Pulsar that have only one value in Magnetar.

They return and accept that value. Writing any other fails with status 501.
"""

from typing import Any, Final, Literal, NamedTuple

from broker.protocols.http.rest.fields import Intent, check_fields
from broker.protocols.http.rest.models import ALL_SUBSCRIPTION_TYPES, Count, ListOf, MapOf
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops

ROUTES: Final = RouteTable()
NAMESPACE: Final = "/admin/v2/namespaces/{tenant}/{namespace}"


class _Constant(NamedTuple):
    body: Any
    value: object = None
    accepted: tuple[object, ...] = ()
    """The values that mean the same, besides the empty ones."""


_CONSTANTS: Final = {
    "subscriptionAuthMode": _Constant(Literal["None", "Prefix"], "None", ("None",)),
    "subscriptionTypesEnabled": _Constant(ListOf[str], [], ALL_SUBSCRIPTION_TYPES),
    "deduplicationSnapshotInterval": _Constant(Count, accepted=(0,)),
    "persistence/bookieAffinity": _Constant(MapOf[str, str | None]),
    "entryFilters": _Constant(MapOf[str, str | None], accepted=({"entryFilterNames": ""},)),
}


async def _check_namespace(call: Call) -> None:
    await call.administration.tenants.get_namespace(call.path["tenant"], call.path["namespace"])


def _add(name: str, constant: _Constant) -> None:
    path = f"{NAMESPACE}/{name}"
    body = constant.body | None

    @ROUTES.add(
        "GET", path, ops.Policies.of_namespace, summary=f"Get the fixed {name}", response=body
    )
    async def get(call: Call) -> object:
        await _check_namespace(call)
        return constant.value

    @ROUTES.add(
        "POST",
        path,
        ops.Tenants.change_namespace_policies,
        summary=f"Confirm the fixed {name}",
        body=body,
    )
    async def confirm(call: Call) -> None:
        await _check_namespace(call)
        check_fields({name: call.body}, (), {name: constant.accepted}, Intent.CHANGE)

    @ROUTES.add(
        "DELETE",
        path,
        ops.Tenants.change_namespace_policies,
        summary=f"Confirm that {name} is not set",
    )
    async def remove(call: Call) -> None:
        await _check_namespace(call)


for _name, _constant in _CONSTANTS.items():
    _add(_name, _constant)


@ROUTES.add("GET", f"{NAMESPACE}/permissions/subscription", ops.Permissions.list)
async def _subscription_grants(call: Call) -> dict[str, list[str]]:
    """Get the grants on single subscriptions; there are none."""
    await _check_namespace(call)
    return {}

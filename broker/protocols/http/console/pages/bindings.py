"""The table and the drawing of bindings, and the actions that add and remove one."""

from collections.abc import Collection, Iterable, Mapping
from hashlib import sha256
from operator import attrgetter
from typing import Final, NamedTuple

from broker.access.rules import Resource
from broker.features.queues.routing.table import decode_table
from broker.features.queues.routing.topology import Topology
from broker.features.queues.routing.values import Binding, MatchType
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import Action, Done, PageCall, Question, Values, url
from broker.protocols.http.console.pages.topology_drawing import drawing_of
from broker.service.administration import operations as ops
from broker.service.administration.paging import Key
from broker.service.administration.queues.exchanges import binding_info, routing_resource
from magnetar.admin.codec import table_of
from magnetar.admin.exchange_values import BindingInfo
from magnetar.errors import ResourceNotFound

PAGE_ROWS: Final = 20
_COLUMNS: Final[dict[str, Key[Binding]]] = {
    "exchange": lambda one: f"{one.source} {one.destination} {one.routing_key}",
    "key": attrgetter("routing_key"),
    "destination": attrgetter("destination"),
}


class BindingRow(NamedTuple):
    info: BindingInfo
    digest: str
    has_literal_wildcard: bool


def binding_values(
    call: PageCall,
    topology: Topology,
    bindings: Iterable[Binding],
    exchanges: Collection[str] = (),
    relevance: Key[Binding] | None = None,
) -> Values:
    """Return one page of bindings, and a drawing of it with the alternates of `exchanges`."""
    columns = _COLUMNS | ({"relevance": relevance} if relevance else {})
    sort = "-relevance" if relevance else ""
    listing = Listing("bindings", bindings, call.query, columns, sort, PAGE_ROWS)
    rows = {one: _row(topology, one) for one in listing.rows}
    links = [(x.source, x.destination, x.to_exchange, _label(rows[x].info)) for x in listing.rows]
    for name in sorted({*exchanges, *(one.source for one in listing.rows)})[: 2 * PAGE_ROWS]:
        found = topology.exchanges.get(name)
        if found is not None and found.alternate_in_effect is not None:
            links.append((name, found.alternate_in_effect or "(default)", True, "if none matches"))
    return {"bindings": listing, "binding_rows": rows, "drawing": drawing_of(links)}


def _row(topology: Topology, one: Binding) -> BindingRow:
    is_direct = topology.exchanges[one.source].match_type is MatchType.DIRECT
    has_wildcard = not {"*", "#"}.isdisjoint(one.routing_key.split("."))
    return BindingRow(binding_info(one), _digest(one), is_direct and has_wildcard)


def _label(binding: BindingInfo) -> str:
    return binding.routing_key or " ".join(
        f"{name}={one}" for name, one in binding.arguments.items()
    )


def _digest(binding: Binding) -> str:
    """Return what names a binding's arguments in a URL. JSON would change some of their types."""
    return sha256(binding.arguments).hexdigest()[:32] if binding.arguments else ""


def on_exchange(fields: Mapping[str, str]) -> Resource:
    """Return what stands for the fields `namespace` and `exchange` in grants."""
    return routing_resource(fields.get("namespace", ""), fields.get("exchange", ""), None)


def _wanted(call: PageCall) -> BindingInfo:
    names = call.verbatim("exchange"), call.verbatim("destination"), call.verbatim("key")
    return BindingInfo(*names, table_of(call.text("arguments")), call.text("kind") == "exchange")


def _back(call: PageCall, binding: BindingInfo) -> str:
    if call.text("back") == "queue":
        return url("queue", namespace=call.namespace, name=binding.destination)
    return url("exchange", namespace=call.namespace, name=binding.exchange)


async def _bind(call: PageCall) -> Done:
    wanted = _wanted(call)
    await call.administration.exchanges.bind(call.namespace, wanted)
    return Done(_back(call, wanted), f"Bound {wanted.destination} to {wanted.exchange}.")


async def _existing(call: PageCall) -> tuple[BindingInfo, bool]:
    """Return the binding to remove, and whether its exchange is deleted with it."""
    wanted = _wanted(call)
    topology = await call.broker.exchanges.stored_topology(call.principal, call.namespace)
    names = wanted.exchange, wanted.destination, wanted.routing_key
    for one in topology.bindings_to(wanted.destination, is_exchange=wanted.to_exchange):
        if one[:3] == names and _digest(one) == call.text("digest"):
            is_last = len(topology.bindings_from(one.source)) == 1
            found = BindingInfo(*names, decode_table(one.arguments), one.to_exchange)
            return found, is_last and topology.exchange(one.source).auto_delete
    raise ResourceNotFound("this binding does not exist any more; reload the page")


async def _ask_to_unbind(call: PageCall) -> Question:
    found, is_last = await _existing(call)
    await call.administration.exchanges.unbind(call.namespace, found, dry_run=True)
    return Question(
        f"Unbind {found.destination} from {found.exchange}?",
        "It no longer gets the messages that match only this binding. Those that match no other"
        f" binding are lost.{' The exchange is deleted with its last binding.' * is_last}",
        "Unbind",
    )


async def _unbind(call: PageCall) -> Done:
    found, is_last = await _existing(call)
    await call.administration.exchanges.unbind(call.namespace, found)
    is_gone = is_last and call.text("back") != "queue"
    back = url("exchanges", namespace=call.namespace) if is_gone else _back(call, found)
    return Done(back, f"Unbound {found.destination} from {found.exchange}.")


PAGES: Final = ()
ACTIONS: Final = (
    Action("bind", ops.Exchanges.bind, _bind, resource=on_exchange),
    Action("unbind", ops.Exchanges.unbind, _unbind, ask=_ask_to_unbind, resource=on_exchange),
)

"""The policies of a namespace's queues and exchanges, as RabbitMQ has them."""

import json
import re
from operator import attrgetter
from typing import Final

from broker.features.queues.routing.policies import Policy, policy_keys
from broker.features.queues.routing.table import encode_table
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    NAMESPACE,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.service.administration import operations as ops
from broker.service.administration.queues.exchanges import policies_in
from broker.service.doctor.findings import counted
from magnetar.abridge import quoted
from magnetar.admin.codec import table_of
from magnetar.admin.exchange_values import QueuePolicy
from magnetar.errors import InvalidArgument, ResourceNotFound

PAGE: Final = "queue-policies"
TARGETS: Final = ("queues", "classic_queues", "quorum_queues", "exchanges", "all", "streams")
_DISCARDING: Final = ("delivery-limit", "expires", "max-length", "max-length-bytes", "message-ttl")
_COLUMNS: Final = {name: attrgetter(name) for name in ("name", "priority", "matched_queues")}


def _named(call: PageCall, policies: list[QueuePolicy]) -> QueuePolicy | None:
    wanted = call.verbatim("name"), bool(call.text("operator"))
    return next((one for one in policies if (one.name, one.is_operator) == wanted), None)


async def _stored(call: PageCall) -> list[QueuePolicy]:
    topology = await call.administration.queue_lists.topology(call.namespace)
    return await policies_in(topology, with_matches=True)


async def _policies(call: PageCall) -> Values:
    policies = await _stored(call)
    edited = _named(call, policies)
    return {
        "policies": Listing("queue-policies", policies, call.query, _COLUMNS),
        "edited": edited or QueuePolicy("", "", {}, TARGETS[0]),
        "definition": json.dumps(edited.definition, ensure_ascii=False) if edited else "",
        "targets": TARGETS,
        "keys": policy_keys(is_operator=False),
    }


def _wanted(call: PageCall) -> QueuePolicy:
    if not re.fullmatch(r"-?[0-9]{1,10}", priority := call.text("priority") or "0"):
        raise InvalidArgument(f"priority must be a whole number, not {quoted(priority)}")
    rules = call.verbatim("pattern"), table_of(call.text("definition")), call.text("apply-to")
    return QueuePolicy(call.verbatim("name"), *rules, int(priority), bool(call.text("operator")))


async def _ask_to_set(call: PageCall) -> Question | None:
    """Ask if the policy replaces one, or can make existing queues discard messages."""
    wanted = _wanted(call)
    await call.administration.exchanges.set_policy(call.namespace, wanted, dry_run=True)
    topology = await call.administration.queue_lists.topology(call.namespace)
    is_replacing = (wanted.is_operator, wanted.name) in topology.policies.by_key
    rules = wanted.pattern, wanted.apply_to, wanted.priority, encode_table(wanted.definition)
    changed = topology.policies.changed(Policy(wanted.name, wanted.is_operator, *rules))
    after = await policies_in(topology, with_matches=True, policies=changed)
    matches = (_named(call, after) or wanted).matched_queues
    limits = [key for key in _DISCARDING if matches and key in wanted.definition]
    if not (limits or is_replacing):
        return None
    loss = f" Messages or queues beyond its {' and '.join(limits)} are discarded." * bool(limits)
    return Question(
        f"{'Replace' if is_replacing else 'Set'} the policy {wanted.name}?",
        f"It applies to {counted(matches, 'queue')} at once.{loss}",
        "Set policy",
    )


async def _set(call: PageCall) -> Done:
    wanted = _wanted(call)
    await call.administration.exchanges.set_policy(call.namespace, wanted)
    return Done(url(PAGE, namespace=call.namespace), f"Set the policy {wanted.name}.")


async def _ask_to_delete(call: PageCall) -> Question:
    if (found := _named(call, await _stored(call))) is None:
        raise ResourceNotFound("this policy does not exist any more; reload the page")
    return Question(
        f"Delete the policy {found.name}?",
        f"It applies to {counted(found.matched_queues, 'queue')}. They lose its rules, and get"
        " those of the next policy that matches, if any.",
        "Delete policy",
    )


async def _delete(call: PageCall) -> Done:
    name, is_operator = call.verbatim("name"), bool(call.text("operator"))
    await call.administration.exchanges.delete_policy(call.namespace, name, is_operator=is_operator)
    return Done(url(PAGE, namespace=call.namespace), f"Deleted the policy {name}.")


PAGES: Final = (ConsolePage(PAGE, ops.Exchanges.policies, _policies, NAMESPACE),)
ACTIONS: Final = (
    Action("set-queue-policy", ops.Exchanges.set_policy, _set, NAMESPACE, _ask_to_set),
    Action("delete-queue-policy", ops.Exchanges.delete_policy, _delete, NAMESPACE, _ask_to_delete),
)

"""Chooses the handlers of one run of an app, and their consumers' names."""

from collections.abc import Iterable
from dataclasses import replace

from magnetar.enums import ConsumerType
from magnetar.errors import InvalidArgument
from magnetar.worker.bindings import Binding
from magnetar.worker.signatures import name_of


def chosen_bindings(bindings: list[Binding], only: Iterable[str] | None) -> list[Binding]:
    """Return the handlers whose function or subscription `only` names, or all if it is None."""
    if only is None:
        return bindings
    if isinstance(only, str) or not (wanted := set(only)):
        raise InvalidArgument(f'only must be a list of names, such as ["totals"], not {only!r}')
    known = {name for one in bindings for name in _names(one)}
    if unknown := wanted - known:
        raise InvalidArgument(
            f"the app has no handler or subscription {min(map(repr, unknown))}; use any of:"
            f" {', '.join(sorted(known))}"
        )
    return [one for one in bindings if wanted & _names(one)]


def _names(binding: Binding) -> set[str]:
    return {name_of(binding.handler), binding.subscription}


def in_process(binding: Binding, index: int) -> Binding:
    """Make a broadcast handler a member of its own in each process of a worker.

    The first process keeps the declared name, so that adding processes abandons no member.
    """
    options = binding.options
    name = options.get("consumer_name")
    if not (index and name and options.get("consumer_type") is ConsumerType.Broadcast):
        return binding
    return replace(binding, options=options | {"consumer_name": f"{name}-{index}"})

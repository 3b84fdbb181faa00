"""Collects the plan for one part of a document."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from broker.access.rules import Resource
from broker.api.requests import NotPermitted
from broker.service.administration.resources.services import ResourceServices
from magnetar.abridge import quoted
from magnetar.admin.policy_text import format_policy_value
from magnetar.admin.resource_document import (
    Change,
    Document,
    KeyPath,
    Plan,
    Remark,
    Stage,
    path_of,
    section_of,
)
from magnetar.admin.values import PolicyValue
from magnetar.errors import ConsumerBusy, InvalidArgument, NotSupported
from tenants.properties import Owner, PropertyChanges, changed_properties


class Draft:
    """The plan for the cluster, a tenant or a namespace, while it is being made."""

    def __init__(self, services: ResourceServices, scope: Resource, document: Document) -> None:
        self.services = services
        self.scope = scope
        self.document = document
        self.name = f"{scope.tenant}/{scope.namespace}" if scope.namespace else scope.tenant
        self.path = path_of(self.name)
        self.wanted = section_of(document, self.name)
        self.plan = Plan()

    @contextmanager
    def checking(self, *path: str | int) -> Iterator[KeyPath]:
        """Record a refusal in the block as a mistake at this path, and continue after the block."""
        try:
            yield path
        except (InvalidArgument, NotPermitted, NotSupported, ConsumerBusy) as error:
            self.plan.mistakes.append(Remark(path, str(error)))

    def add(
        self,
        path: KeyPath,
        stage: Stage,
        text: str,
        *,
        call: str,
        uses: Mapping[str, int] | None = None,
        **arguments: object,
    ) -> None:
        """Plan a call of the SDK's admin API with these arguments."""
        self.plan.changes.append(
            Change(
                path=path, stage=stage, text=text, call=call, arguments=arguments, uses=uses or {}
            )
        )


def limit_name(limit: str, scope: Resource) -> str:
    """Return the key of a limit in `Plan.room`."""
    return f"{limit} of {scope}"


def differences(
    stored: Mapping[str, PolicyValue], changes: Mapping[str, PolicyValue | None]
) -> str:
    """Describe changes of policies or limits, as in `retention_minutes 1d -> 7d`."""

    def shown(name: str, value: PolicyValue | None) -> str:
        if isinstance(value, bool):
            return str(value).lower()
        return "unset" if value is None else str(format_policy_value(name, value))

    return ", ".join(
        f"{name} {shown(name, stored.get(name))} -> {shown(name, value)}"
        for name, value in changes.items()
    )


def property_edit(
    stored: Mapping[str, str], section: Document, owner: Owner
) -> tuple[PropertyChanges, str]:
    """Return the properties of a section that differ, and their description."""

    def shown(value: str | None) -> str:
        return "unset" if value is None else quoted(value)

    wanted = section.get("properties", {})
    changed_properties(stored.items(), wanted, owner)
    changes = {key: value for key, value in wanted.items() if value != stored.get(key)}
    return changes, ", ".join(
        f"{quoted(key)} {shown(stored.get(key))} -> {shown(value)}"
        for key, value in changes.items()
    )

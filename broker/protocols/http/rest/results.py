"""Encodes the SDK's dataclasses as responses, and describes them in the OpenAPI document."""

import re
from dataclasses import fields, is_dataclass
from functools import cache
from inspect import getdoc
from typing import Any, Final, NewType, cast, get_args, override

from pydantic import ConfigDict, TypeAdapter
from pydantic.alias_generators import to_camel
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue

from broker.protocols.http.rest.models import Model
from magnetar.admin.access_values import AccessQuestion
from magnetar.admin.connection_values import ClosedConnections, ConnectionInfo, ConnectionList
from magnetar.admin.inspection_values import PeerTrace
from magnetar.admin.role_values import RoleList
from magnetar.admin.schema_values import SubjectList
from magnetar.admin.transaction_values import TransactionList
from magnetar.admin.values import Refusal, UserInfo

SCHEMA_NAMES: Final[dict[type, str]] = {
    AccessQuestion: "Question",
    ClosedConnections: "ClosedCount",
    ConnectionInfo: "ClientConnection",
    ConnectionList: "ConnectionPage",
    PeerTrace: "StateAtPeer",
    Refusal: "RefusedClient",
    RoleList: "RolePage",
    SubjectList: "SubjectPage",
    TransactionList: "TransactionPage",
    UserInfo: "User",
}
"""The schemas that were released under another name than the SDK's. Generated clients use it."""

_CONFIG: Final = Model.model_config | ConfigDict(revalidate_instances="always")
_RENAMED: Final = {kind.__name__: name for kind, name in SCHEMA_NAMES.items()}
_ATTRIBUTE: Final = re.compile(r"^ {4}(\w+): (.*(?:\n {8}.*)*)", re.MULTILINE)


def _has_dataclass(kind: Any) -> bool:
    return (isinstance(kind, type) and is_dataclass(kind)) or any(
        map(_has_dataclass, get_args(kind))
    )


@cache
def adapter_for(kind: Any) -> TypeAdapter[Any]:
    """Return the adapter of any type. The dataclasses in it get camelCase field names."""
    if not _has_dataclass(kind):
        return TypeAdapter(kind)
    # pydantic refuses a config for a bare dataclass.
    return TypeAdapter(cast(Any, NewType("Result", kind)), config=_CONFIG)


def validated(adapter: TypeAdapter[Any], result: object) -> object:
    """Convert the fields of a dataclass, or of a list of them, to their declared types.

    A model does that when it is made. Without it, pydantic would write `true` for a bool in an int
    field, and snake_case names for the items of a list in a tuple field.
    """
    first = result[0] if isinstance(result, list | tuple) and result else result
    return adapter.validate_python(result) if is_dataclass(first) else result


class SchemaGenerator(GenerateJsonSchema):
    """Describes a dataclass as a response, which has every field whatever its default is."""

    @override
    def normalize_name(self, name: str) -> str:
        return super().normalize_name(_RENAMED.get(name, name))

    @override
    def dataclass_schema(self, schema: Any) -> JsonSchemaValue:
        kind = schema["cls"]
        described = super().dataclass_schema(schema)
        described["title"] = SCHEMA_NAMES.get(kind, kind.__name__)
        properties = described["properties"]
        if kind is not AccessQuestion:  # its schema was released with the defaults of a query
            described["required"] = list(properties)
            for field in properties.values():
                field.pop("default", None)
        summary, meanings = _descriptions(kind)
        described["description"] = summary
        for name, field in properties.items():
            if name in meanings:
                field["description"] = meanings[name]
        return described


def _descriptions(kind: type) -> tuple[str, dict[str, str]]:
    """Split a dataclass's docstring into its summary and the meaning of each camelCase field."""
    text = getdoc(kind) or ""
    for field in fields(kind):
        text = text.replace(f"`{field.name}`", f"`{to_camel(field.name)}`")
    summary, _, attributes = text.partition("\n\nAttributes:\n")
    return summary, {
        to_camel(name): " ".join(meaning.split())
        for name, meaning in _ATTRIBUTE.findall(attributes)
    }

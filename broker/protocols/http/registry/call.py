"""A request to Confluent's API, with the parsers of its path, query and body."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from broker.schemas.confluent.conversion import Submitted
from broker.schemas.confluent.errors import Missing, Refused, RegistryCode
from broker.schemas.confluent.subjects import LATEST, Subjects
from broker.service.administration.limits import BODY_VALUES, REQUEST_ITEMS
from broker.service.administration.operations import AdministrationApi
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from metadata.schema_ids import MAX_ID
from metadata.schemas import Reference, Subject
from serverlib.json_values import parse_json


@dataclass(frozen=True, slots=True)
class RegistryCall:
    """An authorized request. Its parsers raise Refused or Missing for an invalid value."""

    api: AdministrationApi
    subjects: Subjects
    target: Subject | None
    """The subject in the path, if there is one."""
    path: Mapping[str, str]
    query: Mapping[str, str]
    body: Mapping[str, Any]

    @property
    def subject(self) -> Subject:
        """The subject in the path, for a route that has one."""
        assert self.target is not None
        return self.target

    @property
    def version(self) -> int:
        """The version in the path. `latest` and -1 give `LATEST`."""
        if (text := self.path["version"]) in ("latest", "-1"):
            return LATEST
        if number := _number(text):
            return number
        raise Refused(
            RegistryCode.INVALID_VERSION,
            f"invalid version {quoted(text)}; use 1 to {MAX_ID}, or latest",
        )

    @property
    def schema_id(self) -> int:
        """The schema id in the path."""
        if (number := _number(self.path["id"])) is None:
            raise Missing(
                RegistryCode.SCHEMA_NOT_FOUND, f"no schema has the id {quoted(self.path['id'])}"
            )
        return number

    def flag(self, name: str) -> bool:
        """Return a boolean query parameter, which is false by default."""
        if (text := self.query.get(name, "").lower()) not in ("", "true", "false"):
            raise Refused(
                RegistryCode.BAD_REQUEST, f"invalid {name} {quoted(text)}; use true or false"
            )
        return text == "true"

    def page[Item](self, items: Sequence[Item]) -> Sequence[Item]:
        """Return the items that the query parameters `offset` and `limit` select."""
        found = {}
        for name in ("offset", "limit"):
            text = self.query.get(name) or "-1"
            if not re.fullmatch(r"-?[0-9]{1,10}", text):
                raise Refused(
                    RegistryCode.BAD_REQUEST, f"invalid {name} {quoted(text)}; use an integer"
                )
            found[name] = int(text)
        return items[max(found["offset"], 0) :][: found["limit"] if found["limit"] > 0 else None]

    def submitted(self) -> Submitted:
        """Return the schema in the body. Its type is Avro by default."""
        for name in ("metadata", "ruleSet", "schemaTagsToAdd", "schemaTagsToRemove"):
            value = self.body.get(name)
            if any(value.values()) if isinstance(value, dict) else value:
                raise Refused(RegistryCode.INVALID_SCHEMA, f"{name} is not supported; leave it out")
        references = tuple(
            Reference(
                _field(one, "name", ""), _field(one, "subject", ""), _field(one, "version", 0)
            )
            for one in _field(self.body, "references", list[Any]())
        )
        kind = _field(self.body, "schemaType", "") or "AVRO"
        return Submitted(kind, _field(self.body, "schema", ""), references)

    def optional_number(self, name: str) -> int | None:
        """Return `id` or `version` of the body. Clients send 0 or -1 for none."""
        if (number := _field(self.body, name, 0)) > MAX_ID:
            raise Refused(RegistryCode.INVALID_SCHEMA, f"{name} is too large; use at most {MAX_ID}")
        return number if number > 0 else None


def parsed_body(content: bytes) -> dict[str, Any]:
    """Return the JSON object in a body. Raises Refused if it is invalid or a list is too long."""
    try:
        body = parse_json(content, BODY_VALUES)
    except InvalidArgument as error:
        raise Refused(RegistryCode.BAD_REQUEST, str(error)) from None
    if not isinstance(body, dict):
        raise Refused(RegistryCode.BAD_REQUEST, "the body is not a JSON object")
    if any(isinstance(one, list) and len(one) > REQUEST_ITEMS for one in body.values()):
        raise Refused(RegistryCode.BAD_REQUEST, f"a list has more than {REQUEST_ITEMS:,} values")
    return body


def _number(text: str) -> int | None:
    return int(text) if re.fullmatch(r"[0-9]{1,10}", text) and int(text) <= MAX_ID else None


def _field[Item](fields: object, name: str, default: Item) -> Item:
    if not isinstance(fields, Mapping):
        raise Refused(RegistryCode.INVALID_SCHEMA, "a reference needs name, subject and version")
    if (value := fields.get(name)) is None:
        return default
    if type(value) is not type(default):
        kind = {str: "a string", int: "an integer"}.get(type(default), "a list")
        raise Refused(RegistryCode.INVALID_SCHEMA, f"invalid {name} {quoted(value)}; send {kind}")
    return value

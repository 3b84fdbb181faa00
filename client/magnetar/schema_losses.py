"""Finds the parts of a value that an encoder would mask, drop or change without an error.

Each check raises ValueError. It first looks for a cheap sign, so that few values are encoded twice.
"""

import json
import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time
from decimal import Decimal
from functools import lru_cache, partial
from math import isfinite
from typing import Any, Final
from uuid import UUID

_PLAIN: Final = frozenset({str, int, bool, type(None), bytes, datetime, date, Decimal, UUID})
_SEQUENCES: Final = (list, tuple, set, frozenset, deque)
_CONVERTED_KEY: Final = re.compile(rb'"(?:-?\d[\d.e+-]*|true|false|null)":')
LOSSY_AVRO_TYPES: Final = re.compile(r'"(?:float|date|time-\w+|local-timestamp-\w+)"')


def check_keys(value: object, payload: bytes) -> None:
    """Refuse a dict whose keys the module `json` has turned into strings."""
    if _CONVERTED_KEY.search(payload):
        for path, part, _ in _pairs(value, value):
            for key in part if isinstance(part, dict) else ():
                if not isinstance(key, str):
                    raise ValueError(
                        f"the key {key!r} of {path} would arrive as a string; use string keys, or"
                        " a type such as JsonSchema(dict[int, str])"
                    )


def check_avro(record: object, arrived: object) -> None:
    """Refuse a record that loses more than the precision which its Avro types lack."""
    for path, sent, got in _pairs(record, arrived) if record != arrived else ():
        if isinstance(got, float) and isinstance(sent, int | float):
            is_lost = isfinite(sent) != isfinite(got) or bool(sent) != bool(got)
        elif isinstance(sent, datetime) and type(got) is date:
            is_lost = sent.time() != time()
        elif isinstance(sent, datetime | time) and isinstance(got, datetime | time):
            is_lost = sent.tzinfo is not None and got.tzinfo is None
        else:
            continue
        if is_lost:
            raise ValueError(f"{path} would arrive as {got}, not {sent}; change it or its type")


class PydanticLosses:
    """Checks the values of one `TypeAdapter`. `options` are those with which it dumps them."""

    def __init__(self, adapter: Any, options: Mapping[str, Any]) -> None:
        options = {**options, "serialize_as_any": True, "warnings": False}
        self._dump_all_fields = partial(adapter.dump_python, **options)
        declared = frozenset(_classes_in(adapter.core_schema))

        @lru_cache(256)
        def has_more_fields(kind: type) -> bool:
            bases = declared.intersection(kind.__mro__[1:])
            return any({*_field_names(kind)} - {*_field_names(base)} for base in bases)

        self._has_more_fields: Callable[[type], bool] = has_more_fields

    def check_json(self, value: object, payload: bytes) -> None:
        """Refuse masked secrets, numbers that became null, and dropped fields of a subclass."""
        if self._is_doubtful(value):
            self._compare(value, json.loads(payload))

    def check_dumped(self, value: object, dumped: object) -> None:
        """Like `check_json`, for the result of `dump_python`."""
        if self._is_doubtful(value):
            self._compare(value, dumped)

    def _is_doubtful(self, value: object) -> bool:
        pending: list[Any] = [value]
        records = set()  # an excluded field may refer back to its parent
        for one in pending:
            kind: Any = type(one)
            if kind in _PLAIN:
                continue
            if isinstance(one, float):
                if not isfinite(one):
                    return True
            elif isinstance(one, _SEQUENCES):
                pending += one
            elif isinstance(one, dict):
                pending += one
                pending += one.values()
            elif names := _field_names(kind):
                if self._has_more_fields(kind):
                    return True
                if id(one) not in records:
                    records.add(id(one))
                    pending += [getattr(one, name, None) for name in names]
            elif _is_secret(one):
                return True
        return False

    def _compare(self, value: object, arrived: object) -> None:
        for path, sent, got in _pairs(self._dump_all_fields(value), arrived):
            if _is_secret(sent) and got == _mask_of(sent) != "":
                raise ValueError(
                    f"{path} is a secret, which would arrive as {got}; exclude the field, or give"
                    " it a serializer that reveals it"
                )
            if isinstance(sent, float) and not isfinite(sent) and got is None:
                raise ValueError(
                    f"{path} is {sent}, which would arrive as null; send None, or set Pydantic's"
                    " ser_json_inf_nan"
                )
            if isinstance(sent, dict) and isinstance(got, dict) and len(got) < len(sent):
                raise ValueError(
                    f"{path} would arrive without {', '.join(sorted(map(repr, {*sent} - {*got})))};"
                    " send the declared class, or declare the subclass in a union"
                )


def _pairs(sent: Any, arrived: Any, path: str = "value") -> Iterator[tuple[str, Any, Any]]:
    """Yield the path of each part of `sent`, that part, and its counterpart in `arrived`."""
    yield path, sent, arrived
    if isinstance(sent, dict) and isinstance(arrived, dict):
        if not sent.keys() <= arrived.keys() and len(sent) == len(arrived):  # JSON's keys are text
            arrived = dict(zip(sent, arrived.values(), strict=True))
        for key, part in sent.items():
            if key in arrived:
                yield from _pairs(part, arrived[key], f"{path}[{key!r}]")
    elif isinstance(sent, set | frozenset) and isinstance(arrived, list):  # in another order
        for part in sent:
            changed = _mask_of(part) if _is_secret(part) else None
            yield f"an item of {path}", part, changed if changed in arrived else part
    elif isinstance(sent, _SEQUENCES) and isinstance(arrived, _SEQUENCES):
        for index, pair in enumerate(zip(sent, arrived, strict=False)):
            yield from _pairs(*pair, f"{path}[{index}]")


def _is_secret(value: object) -> bool:
    return hasattr(value, "get_secret_value")


def _mask_of(secret: object) -> str:
    return str(secret).removeprefix("b'").removesuffix("'")  # that of bytes is a literal


@lru_cache(1024)
def _field_names(kind: Any) -> tuple[str, ...]:
    """Return the attributes that hold the values of a model or dataclass, or none."""
    if hasattr(kind, "model_fields"):
        return (*kind.model_fields, "__pydantic_extra__")
    return tuple(one.name for one in fields(kind)) if is_dataclass(kind) else ()


def _classes_in(core_schema: object) -> Iterator[type]:
    """Yield the models and dataclasses that a schema of Pydantic declares."""
    if isinstance(core_schema, dict):
        if core_schema.get("type") in ("model", "dataclass") and "cls" in core_schema:
            yield core_schema["cls"]
        core_schema = [*core_schema.values()]
    for part in core_schema if isinstance(core_schema, list | tuple) else ():
        yield from _classes_in(part)

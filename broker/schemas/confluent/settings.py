"""Compatibility levels and modes. A level is the policy `schema_compatibility`, if there is one."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from broker.schemas.confluent.errors import Refused, RegistryCode
from magnetar.abridge import quoted
from tenants.policies import SchemaCompatibility

POLICY: Final = "schema_compatibility"
DEFAULT_LEVEL: Final = SchemaCompatibility.BACKWARD
"""Confluent's default, which applies to this API unless the policy is set."""
_LEVELS: Final[Mapping[str, SchemaCompatibility]] = {
    "NONE": SchemaCompatibility.ALWAYS_COMPATIBLE,
    **{one.name: one for one in SchemaCompatibility if one.is_backward or one.is_forward},
}


class Mode(StrEnum):
    """Whether a subject or namespace accepts changes. IMPORT accepts given ids and versions."""

    READWRITE = "READWRITE"
    READONLY = "READONLY"
    READONLY_OVERRIDE = "READONLY_OVERRIDE"
    IMPORT = "IMPORT"


def parse_level(name: object) -> SchemaCompatibility:
    if not isinstance(name, str) or name.upper() not in _LEVELS:
        raise Refused(
            RegistryCode.INVALID_COMPATIBILITY,
            f"invalid compatibility {quoted(name)}; use one of {', '.join(_LEVELS)}",
        )
    return _LEVELS[name.upper()]


def level_name(level: SchemaCompatibility) -> str:
    """Return Confluent's name of a level. `always_incompatible` is shown as the strictest."""
    return next((name for name, one in _LEVELS.items() if one is level), "FULL_TRANSITIVE")


def parse_mode(name: object) -> Mode:
    if not isinstance(name, str) or name.upper() not in Mode.__members__:
        raise Refused(
            RegistryCode.INVALID_MODE, f"invalid mode {quoted(name)}; use one of {', '.join(Mode)}"
        )
    return Mode[name.upper()]


def mode_in_effect(of_namespace: str, of_subject: str) -> Mode:
    """Return the subject's mode, or else the namespace's, whose READONLY_OVERRIDE always wins."""
    if of_namespace == Mode.READONLY_OVERRIDE:
        return Mode.READONLY_OVERRIDE
    return Mode(of_subject or of_namespace or Mode.READWRITE)

"""Declares server settings as fields of frozen dataclasses.

Each field has a default, bounds and a description. Parsing, listing and documentation are derived
from the fields.

Example::

    @dataclass(frozen=True, slots=True)
    class Limits:
        topics: int = setting(100_000, 1, 10_000_000, "Topics loaded at a time.")
        ledger: LedgerLimits = group(LedgerLimits, "ledger")

A name ends with its unit: `_bytes`, `_ms` or `_s`. The bounds apply only to values that operators
set; tests and the simulator construct the classes with any values.

A plain field with a number is an internal limit, which operators neither see nor set.
"""

import dataclasses
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from magnetar.errors import InvalidArgument
from magnetar.quantity import count_of, unit_of

Number = int | float

_SETTING: Final = "setting"
_GROUP: Final = "group"
_SPANS_MS: Final = (
    (24 * 3_600_000, "d"),
    (3_600_000, "h"),
    (60_000, "min"),
    (1_000, "s"),
    (1, "ms"),
)
_SIZES: Final = ((1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"))


@dataclass(frozen=True, slots=True)
class Setting:
    """The declaration of one setting. Its bounds are inclusive.

    If `at_least` names another setting, this setting must not be smaller than the named setting. If
    `section` is set, it is the heading of a new section in the generated documentation, and that
    section begins with this setting.
    """

    key: str
    default: Number
    minimum: Number
    maximum: Number
    meaning: str
    at_least: str = ""
    section: str = ""

    def read(self, value: object) -> Number:
        """Parse a value from a string or a settings file, and check its bounds.

        Raises InvalidArgument if the value is invalid or out of bounds.
        """
        number = self._number(value)
        if not self.minimum <= number <= self.maximum:
            raise InvalidArgument(f"{self.key} must be {self.bounds}, not {self.shown(number)}")
        return number

    def _number(self, value: object) -> Number:
        if isinstance(value, str):
            unit = unit_of(self.key)
            try:
                if unit is None:
                    value = float(value) if "." in value else int(value.replace(",", ""))
                else:
                    value = count_of(value, unit)
            except InvalidArgument as error:
                raise InvalidArgument(f"{self.key}: {error}") from None
            except ValueError:
                raise InvalidArgument(f"{self.key} must be a number, not {value!r}") from None
        if isinstance(value, bool) or not isinstance(value, int | float):
            raise InvalidArgument(f"{self.key} must be a number, not {value!r}")
        if isinstance(self.default, float):
            return float(value)
        if value != value or value in (float("inf"), float("-inf")) or value != int(value):
            raise InvalidArgument(f"{self.key} must be a whole number, not {value!r}")
        return int(value)

    @property
    def bounds(self) -> str:
        """The bounds in words, such as "from 1 s to 5 min"."""
        return f"from {self.shown(self.minimum)} to {self.shown(self.maximum)}"

    def shown(self, number: Number) -> str:
        """Format a value in the largest unit that gives a whole number. `read` can parse the
        result.
        """
        unit = unit_of(self.key)
        if unit is None:
            return f"{number:,}" if isinstance(number, int) else f"{number:,g}"
        if unit.plural == "bytes":
            for size, name in _SIZES:
                if number and number % size == 0:
                    return f"{number // size} {name}"
            return f"{number} bytes"
        span_ms = round(number * unit.factor, 3)
        for length_ms, name in _SPANS_MS:
            if span_ms and span_ms % length_ms == 0:
                return f"{span_ms / length_ms:.0f} {name}"
        return f"{number:g} {'ms' if unit.factor == 1 else 's'}"


@dataclass(frozen=True, slots=True)
class RawSetting:
    """An unparsed setting value and its source."""

    key: str
    value: object
    where: str


def setting(
    default: Number,
    minimum: Number,
    maximum: Number,
    meaning: str,
    *,
    at_least: str = "",
    section: str = "",
) -> Any:
    """Declare a dataclass field as a setting.

    If `at_least` names another field of the same class, this setting must not be smaller than that
    field.
    """
    line = (minimum, maximum, meaning, at_least, section)
    return dataclasses.field(default=default, metadata={_SETTING: line})


def group(kind: type[Any], name: str = "") -> Any:
    """Declare a dataclass field that holds a group of nested settings.

    If a name is given, the keys of the nested settings start with that name and a dot.
    """
    return dataclasses.field(default_factory=kind, metadata={_GROUP: (kind, name)})


def settings_of(kind: type[Any], prefix: str = "") -> Iterator[Setting]:
    """Yield all settings of a class and its groups, in order."""
    for field in dataclasses.fields(kind):
        if _SETTING in field.metadata:
            default: Any = field.default
            minimum, maximum, meaning, at_least, section = field.metadata[_SETTING]
            yield Setting(
                key=prefix + field.name,
                default=default,
                minimum=minimum,
                maximum=maximum,
                meaning=meaning,
                at_least=at_least and prefix + at_least,
                section=section,
            )
        elif _GROUP in field.metadata:
            part, name = field.metadata[_GROUP]
            yield from settings_of(part, _joined(prefix, name))


def internal_limits_of(kind: type[Any], prefix: str = "") -> Iterator[Setting]:
    """Yield the plain numbers of a class and its groups, as settings without bounds."""
    for field in dataclasses.fields(kind):
        default: Any = field.default
        if _GROUP in field.metadata:
            part, name = field.metadata[_GROUP]
            yield from internal_limits_of(part, _joined(prefix, name))
        elif _SETTING not in field.metadata and type(default) in (int, float):
            yield Setting(prefix + field.name, default, 0, sys.maxsize, meaning="")


def values_of(one: object, prefix: str = "") -> Iterator[tuple[str, Number]]:
    """Yield the key and value of every setting of an instance, in order."""
    for field in dataclasses.fields(one):  # type: ignore[arg-type]
        if _SETTING in field.metadata:
            yield prefix + field.name, getattr(one, field.name)
        elif _GROUP in field.metadata:
            yield from values_of(
                getattr(one, field.name), _joined(prefix, field.metadata[_GROUP][1])
            )


def with_settings[Settings](
    one: Settings, values: Mapping[str, Number], prefix: str = ""
) -> Settings:
    """Return the settings with `values` applied. Unknown keys are ignored."""
    changes: dict[str, Any] = {}
    for field in dataclasses.fields(one):  # type: ignore[arg-type]
        if prefix + field.name in values:
            changes[field.name] = values[prefix + field.name]
        elif _GROUP in field.metadata:
            _, name = field.metadata[_GROUP]
            part = getattr(one, field.name)
            if (changed := with_settings(part, values, _joined(prefix, name))) is not part:
                changes[field.name] = changed
    return dataclasses.replace(one, **changes) if changes else one  # type: ignore[type-var]


def _joined(prefix: str, name: str) -> str:
    return f"{prefix}{name}." if name else prefix

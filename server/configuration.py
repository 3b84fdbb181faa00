"""Combines a process's settings from all sources, and remembers where each value came from.

A flag overrides the environment, which overrides the file, which overrides the default. `PROCESSES`
lists the settings of each process, as declared by the fields of its settings classes.
"""

import logging
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Final

from bookie.settings import BookieSettings
from broker.settings import BrokerSettings
from magnetar.errors import InvalidArgument
from magnetar.setting import Number, RawSetting, Setting, internal_limits_of, settings_of
from metadata.limits import MetadataLimits

BOOKIE_IN_STANDALONE: Final = "bookie."
"""The prefix of bookie settings in a standalone server. Broker settings have no prefix there."""
INTERNAL: Final = "internal."
"""The prefix with which tests and benchmarks set an internal limit of a real process."""

_CLASSES: Final[Mapping[str, Mapping[str, type]]] = {
    "standalone": {"": BrokerSettings, BOOKIE_IN_STANDALONE: BookieSettings},
    "broker": {"": BrokerSettings},
    "bookie": {"": BookieSettings},
    "metadata": {"": MetadataLimits},
}
PROCESSES: Final[Mapping[str, tuple[Setting, ...]]] = {
    process: tuple(one for prefix, kind in classes.items() for one in settings_of(kind, prefix))
    for process, classes in _CLASSES.items()
}
_INTERNAL_LIMITS: Final = {
    process: [one for prefix, kind in classes.items() for one in internal_limits_of(kind, prefix)]
    for process, classes in _CLASSES.items()
}
DEFAULT: Final = "default"
MIN_SIMILARITY: Final = 0.8
"""The minimum similarity (0 to 1) between an unknown environment variable and a known one for the
unknown name to be reported as a typo.
"""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class EffectiveSetting:
    """A setting with its effective value, and the source of that value."""

    setting: Setting
    value: Number
    where: str = DEFAULT


def configured(process: str, *sources: Iterable[RawSetting]) -> dict[str, EffectiveSetting]:
    """Return all settings of a process by key. Later sources override earlier ones.

    Raises InvalidArgument for an unknown key, a value out of bounds, or values that conflict.
    """
    values = [given for source in sources for given in source]
    effective = {one.key: EffectiveSetting(one, one.default) for one in PROCESSES[process]}
    accepted = _accepted(process)
    for given in values:
        setting = accepted.get(plain_key(given.key))
        if setting is None:
            raise InvalidArgument(f"{given.where}: {_unknown(process, given.key)}")
        try:
            effective[setting.key] = EffectiveSetting(
                setting, setting.read(given.value), given.where
            )
        except InvalidArgument as error:
            raise InvalidArgument(f"{given.where}: {error}") from None
    for one in effective.values():
        if one.setting.at_least and one.value < effective[one.setting.at_least].value:
            raise InvalidArgument(_conflict(one, effective[one.setting.at_least]))
    return effective


def values_of(effective: Mapping[str, EffectiveSetting]) -> dict[str, Number]:
    """Return the values that were set explicitly, by key."""
    return {key: one.value for key, one in effective.items() if one.where != DEFAULT}


def plain_key(text: str) -> str:
    """Normalize a key: strip it, lower its case, and replace `-` with `_`."""
    return text.strip().lower().replace("-", "_")


def variable(process: str, key: str) -> str:
    """Return the name of the environment variable that sets `key`."""
    return f"MAGNETAR_{process}_{key}".upper().replace(".", "_")


def from_flags(changes: Sequence[str], options: Collection[str] = ()) -> Iterator[RawSetting]:
    """Parse the `--set KEY=VALUE` flags.

    `options` lists the keys that have their own command-line option. Raises InvalidArgument if a
    flag is malformed or uses such a key.
    """
    for text in changes:
        key, separator, value = text.partition("=")
        if not key.strip() or not separator:
            raise InvalidArgument(f"--set takes KEY=VALUE, not {text!r}")
        if plain_key(key) in options:
            own = plain_key(key).replace("_", "-")
            raise InvalidArgument(f"--set: {key} is a separate option; use --{own} {value.strip()}")
        yield RawSetting(key, value.strip(), "--set")


def from_environment(
    process: str, environment: Mapping[str, str], options: Iterable[str]
) -> Iterator[RawSetting]:
    """Yield the settings that environment variables define.

    `options` names the variables that are command-line options rather than settings. Raises
    InvalidArgument if an unknown variable looks like a misspelling of a known variable. Any other
    unknown variable only causes a warning, because it may belong to another program.
    """
    keys = {variable(process, key): key for key in _accepted(process)}
    public = [variable(process, one.key) for one in PROCESSES[process]]
    others, prefix = {*options}, variable(process, "")
    for name, value in environment.items():
        if name in keys:
            if value.strip():
                yield RawSetting(keys[name], value, name)
        elif name.startswith(prefix) and name not in others:
            known = [one[len(prefix) :] for one in (*public, *others) if one.startswith(prefix)]
            if near := get_close_matches(name.removeprefix(prefix), known, 1, MIN_SIMILARITY):
                raise InvalidArgument(
                    f"unknown environment variable {name}; did you mean {prefix}{near[0]}?"
                )
            _log.warning("ignoring the unknown environment variable %s", name)


def _accepted(process: str) -> dict[str, Setting]:
    public = {one.key: one for one in PROCESSES[process]}
    return public | {INTERNAL + one.key: one for one in _INTERNAL_LIMITS[process]}


def _unknown(process: str, key: str) -> str:
    known = [one.key for one in PROCESSES[process]]
    names = {name.rpartition(".")[2]: name for name in known} | {name: name for name in known}
    near = get_close_matches(plain_key(key), names, 1)
    meant = f"; did you mean {names[near[0]]}?" if near else ";"
    return f"unknown setting {key!r}{meant} `magnetar config show {process}` lists all"


def _conflict(one: EffectiveSetting, other: EffectiveSetting) -> str:
    def shown(effective: EffectiveSetting) -> str:
        return f"is {effective.setting.shown(effective.value)} ({effective.where})"

    return (
        f"{one.setting.key} {shown(one)}, but must be at least {other.setting.key}, which"
        f" {shown(other)}"
    )

"""Validates, reads and changes the configs of share groups."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from broker.api.refusal import Refusal
from broker.api.requests import InitialPosition
from broker.features.groups.share_consumer import LockRules
from broker.protocols.kafka.client import KafkaClient
from broker.protocols.kafka.errors import FAILURES, GROUP_CONFIGS, KafkaCode, described
from broker.protocols.kafka.messages import topics as wire
from broker.settings import GroupLimits
from magnetar.abridge import quoted
from metadata.share_groups import ShareGroupRecord
from tenants.acl_index import ALTER_CONFIGS, DESCRIBE_CONFIGS

GROUP: Final = 32
"""The kind of resource that has these configs."""
SET_FOR_GROUP, DEFAULT = 8, 5
BOOLEAN, STRING, INT = 1, 2, 3
SET, DELETE = 0, 1

OFFSET_RESET: Final = "share.auto.offset.reset"
DELIVERY_LIMIT: Final = "share.delivery.count.limit"
HEARTBEAT_INTERVAL: Final = "share.heartbeat.interval.ms"
ISOLATION: Final = "share.isolation.level"
LOCK_DURATION: Final = "share.record.lock.duration.ms"
RENEWAL: Final = "share.renew.acknowledge.enable"
SESSION_TIMEOUT: Final = "share.session.timeout.ms"

_BY_DURATION: Final = re.compile(
    r"by_duration:(?i:P(?=.)(?:(\d{1,9})D)?"
    r"(?:T(?=.)(?:(\d{1,9})H)?(?:(\d{1,9})M)?(?:(\d{1,12}(?:\.\d{0,9})?)S)?)?)",
    re.ASCII,
)
_UNITS_MS: Final = (86_400_000, 3_600_000, 60_000, 1_000)


class ShareConfigs:
    """The configs that are in effect for a group: those in `own`, and defaults."""

    def __init__(self, own: Mapping[str, str], limits: GroupLimits) -> None:
        self._limits = limits
        self._defaults = {
            OFFSET_RESET: "latest",
            DELIVERY_LIMIT: "5",
            HEARTBEAT_INTERVAL: str(int(limits.consumer_heartbeat_interval_s * 1000)),
            ISOLATION: "read_committed",
            LOCK_DURATION: "30000",
            RENEWAL: "true",
            SESSION_TIMEOUT: str(int(limits.consumer_session_timeout_s * 1000)),
        }
        self.values = {**self._defaults, **own}

    def number(self, name: str) -> int:
        return int(self.values[name])

    @property
    def lock_rules(self) -> LockRules:
        return LockRules(self.number(LOCK_DURATION) / 1000, self.number(DELIVERY_LIMIT))

    @property
    def allows_renewal(self) -> bool:
        return self.values[RENEWAL].lower() == "true"

    def start(self, now_ms: int) -> tuple[InitialPosition, int]:
        """Return where the group starts in a topic that is new to it. A time above 0 goes first."""
        if found := _BY_DURATION.fullmatch(reset := self.values[OFFSET_RESET]):
            parts = zip(found.groups(), _UNITS_MS, strict=True)
            age_ms = sum(float(text or 0) * unit_ms for text, unit_ms in parts)
            return InitialPosition.LATEST, max(now_ms - round(age_ms), 1)
        return InitialPosition[reset.upper()], 0

    def check(self) -> None:
        """Raise Refusal if a config is unknown or invalid, or cannot be honoured."""
        for name, value in self.values.items():
            if name not in self._defaults:
                raise Refusal(
                    KafkaCode.INVALID_CONFIG,
                    f"unsupported group config {quoted(name)}; use {', '.join(self._defaults)}",
                )
            if value != self._defaults[name] and (remedy := self._remedy(name, value)):
                raise Refusal(
                    KafkaCode.INVALID_CONFIG, f"invalid {name} {quoted(value)}; use {remedy}"
                )
        if self.number(SESSION_TIMEOUT) <= self.number(HEARTBEAT_INTERVAL):
            raise Refusal(
                KafkaCode.INVALID_CONFIG,
                f"invalid {SESSION_TIMEOUT} {self.number(SESSION_TIMEOUT)}; use more than"
                f" {HEARTBEAT_INTERVAL}, which is {self.number(HEARTBEAT_INTERVAL)}",
            )

    def _remedy(self, name: str, value: str) -> str:
        """Return the valid values of a config, or "" if this value is one of them."""
        if name == OFFSET_RESET:
            is_valid = bool(value in ("earliest", "latest") or _BY_DURATION.fullmatch(value))
            return "" if is_valid else "earliest, latest or by_duration:PnDTnHnMnS"
        if name == ISOLATION:
            return "read_committed, because subscriptions get only committed records"
        if name == RENEWAL:
            return "" if value.lower() in ("true", "false") else "true or false"
        limits = self._limits
        lowest, highest = {
            DELIVERY_LIMIT: (2, 25),
            HEARTBEAT_INTERVAL: (100, limits.max_session_timeout_ms),
            LOCK_DURATION: (1_000, 3_600_000),
            SESSION_TIMEOUT: (limits.min_session_timeout_ms, limits.max_session_timeout_ms),
        }[name]
        is_valid = bool(re.fullmatch(r"\+?[0-9]{1,10}", value)) and lowest <= int(value) <= highest
        return "" if is_valid else f"a number from {lowest} to {highest}"


def configs_of(client: KafkaClient, record: ShareGroupRecord) -> ShareConfigs:
    return ShareConfigs(record.configs, client.broker.settings.groups)


async def describe_group_configs(
    client: KafkaClient, wanted: wire.WantedConfigs, result: wire.DescribedResource
) -> None:
    """Put the configs of a group, which need not exist, or an error into `result`."""
    shares = client.broker.shares
    try:
        await shares.authorize(client.principal, client.namespace, wanted.name, DESCRIBE_CONFIGS)
        record = await shares.record(client.namespace, wanted.name)
    except FAILURES as error:
        result.error, result.message = _described(error)
        return
    types = {OFFSET_RESET: STRING, ISOLATION: STRING, RENEWAL: BOOLEAN}
    result.configs = [
        wire.DescribedConfig(
            name,
            _normalized(value, types.get(name, INT)),
            source=SET_FOR_GROUP if name in record.configs else DEFAULT,
            config_type=types.get(name, INT),
        )
        for name, value in configs_of(client, record).values.items()
        if not wanted.keys or name in wanted.keys
    ]


async def alter_group_configs(
    client: KafkaClient, resource: wire.NewConfigs | wire.ConfigChanges, only_check: bool
) -> wire.AlteredResource:
    """Replace or change the configs of a group, which need not exist."""
    result, shares = wire.AlteredResource(kind=GROUP, name=resource.name), client.broker.shares

    def change(record: ShareGroupRecord) -> ShareGroupRecord:
        if isinstance(resource, wire.NewConfigs):
            own = {one.name: one.value.strip() for one in resource.configs if one.value is not None}
        else:
            own = _changed(record.configs, resource.changes)
        configs_of(client, record := replace(record, configs=own)).check()
        return record

    try:
        await shares.authorize(client.principal, client.namespace, resource.name, ALTER_CONFIGS)
        if only_check:
            change(await shares.record(client.namespace, resource.name))
        else:
            with client.audited(f"change the configs {resource!r:.500} of a share group"):
                await shares.change(client.namespace, resource.name, change)
    except FAILURES as error:
        result.error, result.message = _described(error)
    return result


def _normalized(value: str, config_type: int) -> str:
    if config_type == INT:
        return str(int(value))
    return value.lower() if config_type == BOOLEAN else value


def _described(error: Exception) -> tuple[KafkaCode, str]:
    code, message = described(error, GROUP_CONFIGS)
    return KafkaCode.INVALID_REQUEST if code is KafkaCode.INVALID_GROUP_ID else code, message


def _changed(own: Mapping[str, str], changes: Sequence[wire.ConfigChange]) -> dict[str, str]:
    result = {**own}
    if len({one.name for one in changes}) < len(changes):
        raise Refusal(KafkaCode.INVALID_REQUEST, "a config is changed twice; name each one once")
    for one in changes:
        if one.operation == DELETE:
            result.pop(one.name, None)
        elif one.value is None:
            raise Refusal(KafkaCode.INVALID_REQUEST, f"{quoted(one.name)} has no value; use DELETE")
        elif one.operation == SET:
            result[one.name] = one.value.strip()
        else:
            raise Refusal(
                KafkaCode.INVALID_CONFIG,
                f"invalid operation {one.operation} on {quoted(one.name)}; use SET or DELETE",
            )
    return result

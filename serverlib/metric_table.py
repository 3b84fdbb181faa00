"""The names and help texts of a process's metrics, for `/metrics` and the documentation."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Final

from prometheus_client.core import Metric

from serverlib.histogram import Histogram

PAUSE: Final = Metric("pause", "", "unknown")
"""A family without samples. A collector yields it to let the event loop run other tasks."""
ITEMS_PER_PAUSE: Final = 100

_TOTAL: Final = "_total"

Value = float | Histogram | Mapping[str, float] | Mapping[tuple[str, ...], float | Histogram]
"""The value of a metric. For a metric with labels, it is a mapping keyed by the label values."""


@dataclass(frozen=True, slots=True)
class MetricTable:
    """Declares a group of metrics that share a name prefix.

    `groups` maps each heading to a mapping from metric name to help text. A metric is a counter if
    its name ends in `_total`, and otherwise a gauge or histogram. A name of the form `name{a,b}`
    declares the labels `a` and `b`. `labels` holds constant labels that are added to every metric.
    """

    prefix: str
    groups: Mapping[str, Mapping[str, str]]
    labels: Mapping[str, str] = field(default_factory=dict)

    def families(self, values: Mapping[str, Value]) -> Iterator[Metric]:
        """Convert metric values to Prometheus metric families.

        The keys of `values` are metric names, with or without the `{labels}` suffix. Raises
        KeyError for a metric that is not declared.
        """
        declared = {
            shown.partition("{")[0]: (shown.rstrip("}").partition("{")[2].split(","), text)
            for group in self.groups.values()
            for shown, text in group.items()
        }
        for shown, value in values.items():
            short = shown.partition("{")[0]
            label_names, text = declared[short]
            name = self.prefix + short
            family = Metric(
                name.removesuffix(_TOTAL), text, "counter" if name.endswith(_TOTAL) else "gauge"
            )
            if not isinstance(value, Mapping):
                _add(family, name, {**self.labels}, value)
            else:
                for number, (key, one) in enumerate([*value.items()], 1):
                    own = zip(label_names, (key,) if isinstance(key, str) else key, strict=True)
                    _add(family, name, {**self.labels, **dict(own)}, one)
                    if number % ITEMS_PER_PAUSE == 0:
                        yield PAUSE
            if family.samples:
                yield family


def slices[Item](items: Sequence[Item], size: int = ITEMS_PER_PAUSE) -> Iterator[Sequence[Item]]:
    """Yield the items in slices to handle between two pauses. No items give one empty slice."""
    for start in range(0, len(items) or 1, size):
        yield items[start : start + size]


def _add(family: Metric, name: str, labels: dict[str, str], value: float | Histogram) -> None:
    if not isinstance(value, Histogram):
        family.add_sample(name, labels, float(value))
        return
    family.type = "histogram"
    for bound, count in zip((*value.bounds, "+Inf"), accumulate(value.counts), strict=True):
        family.add_sample(f"{name}_bucket", {**labels, "le": str(bound)}, count)
    family.add_sample(f"{name}_count", labels, sum(value.counts))
    family.add_sample(f"{name}_sum", labels, value.sum)

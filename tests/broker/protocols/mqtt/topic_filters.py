"""Topics and filters, and a reference implementation of their matching."""

import re
from itertools import product

from magnetar.mqtt_filters import is_filter, is_topic


def paths(levels, most):
    return ["/".join(one) for size in range(1, most + 1) for one in product(levels, repeat=size)]


TOPICS = [*filter(is_topic, paths(["a", "b", "", "$s"], 4))]


FILTERS = [*filter(is_filter, paths(["a", "", "$s", "+", "#"], 3))]


def matches(topic_filter: str, topic: str) -> bool:
    pattern = re.escape(topic_filter).replace(r"\+", "[^/]*").replace(r"/\#", "(/.*)?")
    is_hidden = topic[0] == "$" and topic_filter[0] in "+#"
    return not is_hidden and bool(re.fullmatch(pattern.replace(r"\#", ".*"), topic))

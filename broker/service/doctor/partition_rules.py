"""Reports the topics that need more partitions, and what prevents them from getting more."""

from collections.abc import Collection, Iterator

from broker.cluster.balance.resize_decision import TopicUse, describe, why_growth_is_useless
from broker.service.doctor.findings import NOTE, WARNING, FindingCode, counted, magnetar, short_name
from magnetar.admin.inspection_values import Finding
from tenants.partition_range import AUTO_RESIZE


def of_shortage(topic: TopicUse, room: Collection[str], obstacle: str) -> Iterator[Finding]:
    """`room` names the brokers with room, and `obstacle` is why a resize would be refused."""
    name = short_name(topic.topic)
    count = topic.size.partitions
    hot = topic.hot
    if hot is None:
        if obstacle:
            yield Finding(
                severity=NOTE,
                code=FindingCode.PARTITIONS_NEEDED,
                problem=f"{name} has {counted(count, 'partition')}, although its policy"
                f" {AUTO_RESIZE} asks for {topic.lowest:,}: {obstacle}",
                effect="it is not resized automatically",
                remedy="resize it yourself if its clients can follow, or turn its policy off",
                command=magnetar("admin topics stats", name),
                topic=topic.topic,
            )
        return
    severity = WARNING
    command = magnetar("admin topics stats", name)
    if not count:
        cause = "it is not partitioned"
        remedy = "move its clients to a new topic with partitions"
    elif useless := why_growth_is_useless(topic, hot, ["any"]):
        cause = f"more partitions would not help, because {useless}"
        remedy = "spread the messages over more keys, or send them in larger batches"
    elif not room:
        cause = why_growth_is_useless(topic, hot, room)
        remedy = "add a broker, and then more partitions"
        command = magnetar("admin brokers load")
    elif obstacle:
        cause = obstacle
        remedy = "resize the topic yourself, if its clients can follow"
    elif count >= topic.highest:
        cause = f"its policy {AUTO_RESIZE} " + ("allows no more" if topic.highest else "is off")
        remedy = "let the cluster add partitions, or resize the topic yourself"
        wanted = f"{topic.lowest or count}-{count + len(room)}"
        command = magnetar("admin policies set", f"{AUTO_RESIZE}={wanted}", topic=name)
    else:
        severity = NOTE
        cause = "the cluster adds partitions if that lasts"
        remedy = "wait"
        command = magnetar("admin events list")
    yield Finding(
        severity=severity,
        code=FindingCode.PARTITIONS_NEEDED,
        problem=f"{name} needs more than one broker can give: {describe(hot)}; {cause}",
        effect="its clients wait, and so do those of the broker's other topics",
        remedy=remedy,
        command=command,
        topic=topic.topic,
    )

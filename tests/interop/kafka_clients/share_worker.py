"""A member of the share group `workers`, which releases every tenth record of `jobs` once.

It prints each record when it has processed it, and when the broker has confirmed its acceptance.
"""

import sys
from collections import defaultdict

from confluent_kafka import AcknowledgeType, ShareConsumer


def main(servers: str) -> None:
    settings = {"group.id": "workers", "share.acknowledgement.mode": "explicit"}
    consumer = ShareConsumer(settings | {"bootstrap.servers": servers, "log_level": 0})
    consumer.subscribe(["jobs"])
    while True:
        accepted = defaultdict(list)
        for one in consumer.poll(0.1):
            value = one.value().decode()
            if one.delivery_count() == 1 and value.endswith("0"):
                consumer.acknowledge(one, AcknowledgeType.RELEASE)
                continue
            print("processed", value, flush=True)
            consumer.acknowledge(one, AcknowledgeType.ACCEPT)
            accepted[one.partition()].append(value)
        for partition, error in consumer.commit_sync(30).items():
            for value in () if error else accepted[partition.partition]:
                print("confirmed", value, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])

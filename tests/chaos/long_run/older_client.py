"""A writer or reader with the SDK of an earlier release: `older_client.py URL TOPIC ROLE`.

For each line of its input, it sends that line or receives one message, and prints one line.
The role `prepare` only creates the topic and the permissions.
"""

import sys
from contextlib import suppress

from magnetar import sync
from magnetar.errors import MagnetarError


def main(url: str, topic: str, role: str) -> None:
    with sync.Client(url) as client:
        if role == "prepare":
            client.admin.topics.create(topic)
            client.admin.policies.set({"retention_minutes": -1}, topic=topic)
            for name, action in (("writer", "produce"), ("reader", "consume")):
                client.admin.permissions.grant(name, [action], namespace="public/default")
            return
        if role == "write":
            producer = client.create_producer(topic, send_timeout_millis=0)
        else:
            consumer = client.subscribe(topic, "older")
        print(flush=True)
        for line in sys.stdin:
            if role == "write":
                producer.send(line.removesuffix("\n").encode())
                print(flush=True)
                continue
            try:
                message = consumer.receive(200)
            except MagnetarError:
                print(flush=True)
                continue
            print(message.data.decode(), flush=True)  # first, so that a kill loses no message
            with suppress(MagnetarError):
                consumer.acknowledge(message)


if __name__ == "__main__":
    main(*sys.argv[1:])

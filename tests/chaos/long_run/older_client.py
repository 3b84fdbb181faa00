"""A writer or reader with the SDK of an earlier release: `older_client.py URL TOPIC ROLE`.

For each line of its input, it sends that line or receives one message, and prints one line.
"""

import sys

from magnetar import sync
from magnetar.errors import MagnetarError


def main(url: str, topic: str, role: str) -> None:
    with sync.Client(url) as client:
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
            data = b""
            try:
                data = (message := consumer.receive(200)).data
                consumer.acknowledge(message)
            except MagnetarError:
                pass
            print(data.decode(), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])

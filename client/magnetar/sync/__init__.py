"""The blocking SDK, for programs without an event loop.

It has the same methods and arguments as the asynchronous SDK, and may be used from any thread. One
background thread runs the event loop of all clients, and each call blocks until it has its result.
`Producer.send` waits until the message is durable; `send_many` and `send_async` wait only for queue
space. Likewise, `Consumer.acknowledge` waits and `acknowledge_async` does not.

Example::

    with magnetar.sync.Client() as client, client.create_producer("greetings") as producer:
        message_id = producer.send(b"hello")

Modules:

- `loop_thread`: the background thread, and how callers wait for it.
- `client`: the blocking client.
- `producer`, `ticket`: the blocking producer and its results.
- `reservation`: lets `send_async` return without waiting for the background thread.
- `consumer`, `reader`, `pull`: the blocking consumer, reader and pull consumer.
- `table_view`: the blocking table view.
- `transaction`: the blocking transaction.
- `handlers`: runs message handlers in threads.
- `closable`: support for `with`.
"""

from magnetar.sync.client import Client
from magnetar.sync.consumer import Consumer
from magnetar.sync.loop_thread import THREAD
from magnetar.sync.producer import Producer
from magnetar.sync.pull import PullConsumer
from magnetar.sync.reader import Reader
from magnetar.sync.table_view import TableView
from magnetar.sync.ticket import Ticket, Tickets
from magnetar.sync.transaction import Transaction

__all__ = [
    "THREAD",
    "Client",
    "Consumer",
    "Producer",
    "PullConsumer",
    "Reader",
    "TableView",
    "Ticket",
    "Tickets",
    "Transaction",
]

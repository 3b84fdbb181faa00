"""What the fuzz targets of the protocols share."""

import asyncio
import logging
import sys
import time
from contextlib import contextmanager
from itertools import count, takewhile


@contextmanager
def logged_errors():
    """Yield a list that gets the text of each error that is logged."""
    handler, texts = logging.Handler(logging.ERROR), []
    handler.emit = lambda record: texts.append(handler.format(record))
    logging.getLogger().addHandler(handler)
    try:
        yield texts
    finally:
        logging.getLogger().removeHandler(handler)


def main(fuzz) -> None:
    """Give `fuzz` new seeds for the number of seconds on the command line."""
    end_s, numbers = time.monotonic() + float(sys.argv[1]), count(first := time.time_ns())
    asyncio.run(fuzz(takewhile(lambda _: time.monotonic() < end_s, numbers)))
    print(f"{next(numbers) - first - 1} rounds from seed {first} on were handled cleanly")

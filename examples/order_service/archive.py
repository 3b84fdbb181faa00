"""Writes invoices into Parquet files. Run it with `magnetar worker archive:app`.

After a crash, an invoice can be in two files. Readers keep one row for each `order_id`.
"""

import os
import uuid
from pathlib import Path

import pyarrow
import pyarrow.parquet
from worker import Invoice

import magnetar

FOLDER = Path(os.environ.get("ARCHIVE", "archive"))
app = magnetar.App()


@app.on("invoices", "archive", batch=1_000, batch_wait_s=2)
def archive(invoices: list[Invoice]) -> None:
    """The invoices are acknowledged when this returns, so the file must be durable by then."""
    FOLDER.mkdir(exist_ok=True)
    name = f"{uuid.uuid4()}.parquet"
    unfinished = FOLDER / f".{name}"  # Parquet's readers skip names that begin with a dot
    with unfinished.open("wb") as file:
        table = pyarrow.Table.from_pylist([invoice.model_dump() for invoice in invoices])
        pyarrow.parquet.write_table(table, file)
        file.flush()
        os.fsync(file.fileno())
    unfinished.rename(FOLDER / name)
    folder = os.open(FOLDER, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)

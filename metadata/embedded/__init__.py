"""The metadata store inside one process. Start reading at `store`."""

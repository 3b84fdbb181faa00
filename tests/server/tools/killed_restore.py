"""`python -m THIS N ARGUMENTS` runs `magnetar`, and kills it at the Nth read of a segment."""

import os
import signal
import sys
from itertools import count

from magnetar.cli.app import main
from serverlib.runtime.folder_store import FolderStore

if __name__ == "__main__":
    last, reads, get = int(sys.argv.pop(1)), count(1), FolderStore.get

    async def get_or_die(self, key, offset, length):
        if key.startswith("backups/") and "/ledgers/" in key and next(reads) == last:
            os.kill(os.getpid(), signal.SIGKILL)
        return await get(self, key, offset, length)

    FolderStore.get = get_or_die
    main()

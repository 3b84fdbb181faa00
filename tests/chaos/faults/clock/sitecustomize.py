"""libfaketime 0.9.10 makes `time.sleep` fail with EINVAL unless it fakes the monotonic clock."""

import threading
import time

time.sleep = threading.Event().wait

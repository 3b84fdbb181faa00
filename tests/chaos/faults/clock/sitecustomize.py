"""Replaces `time.sleep`, which fails under libfaketime 0.9.10 with a real monotonic clock."""

import threading
import time

time.sleep = threading.Event().wait

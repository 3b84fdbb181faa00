"""Serves clients that read by offset and have no subscription.

- `fetcher`: reads one topic, finds offsets by time, and moves the start offset.
"""

"""Decides how a bookie starts after its disk has lost data, or could not read it (R17, R29)."""

import logging

from bookie.ledger_state import NodeState
from bookie.log_files import file_name
from bookie.log_pass import ReplayOutcome
from bookie.log_record import LogRecord
from bookie.record import LOG_START, LogPosition, RecordKind
from bookie.scan import Unreadable

_log = logging.getLogger(__name__)


def handle_loss(
    outcome: ReplayOutcome, node_state: NodeState, *, only_copy: bool
) -> tuple[NodeState, LogRecord]:
    """Return the bookie's new state after a data loss, and the log record to write.

    The new state is normally limbo, in which the bookie never reports an entry as absent. Ledger
    recovery must then get its answer from other bookies.

    `only_copy` means that there are no other bookies, so recovery would wait forever. Such a bookie
    keeps its state if it has only lost the end of its log, as after a restore from a snapshot.
    """
    for pages in sorted({pages for damage in outcome.unread for pages in damage.unreadable}):
        _log.error("%s; the file is kept as it is", describe_unreadable(pages))
    if outcome.rolled_back and only_copy and not outcome.damaged:
        _log.error(
            "%s; the newest messages and acknowledgements may be missing, but all earlier ones are"
            " intact",
            describe_rollback(outcome),
        )
        text = f"the log was set back from {outcome.reported_mark} to {outcome.end}"
        return node_state, LogRecord.control(RecordKind.AUDIT, text.encode())
    if outcome.rolled_back:
        _log.error("%s", describe_rollback(outcome))
    _log.error("this bookie may have lost data and is in limbo, %s", _remedy(outcome, only_copy))
    places = tuple(damage.start for damage in (*outcome.corrupt, *outcome.unread))
    node_state = node_state.entered_limbo(places)
    return node_state, LogRecord.control(RecordKind.NODE_STATE, node_state.encode())


def describe_unreadable(pages: Unreadable) -> str:
    name = file_name(pages.file_id)
    return f"{name} cannot be read from offset {pages.start} to {pages.end}: {pages.cause}"


def describe_rollback(outcome: ReplayOutcome) -> str:
    if outcome.end == LOG_START:
        return "this disk is empty, but the bookie has stored data before"
    cause = "this disk was restored to an earlier state, or its folder was copied while in use"
    if any(damage.start < outcome.reported_mark for damage in outcome.torn):
        cause = f"its last bytes are damaged, or {cause}"
    return (
        f"the log ends at {_place(outcome.end)}, but was once synced up to"
        f" {_place(outcome.reported_mark)}: {cause}"
    )


def _remedy(outcome: ReplayOutcome, only_copy: bool) -> str:
    if not only_copy:
        return (
            "so ledger recovery may wait for other bookies; keep them running, and this bookie will"
            " copy its missing entries from them and leave limbo; if there are none, start it once"
            " with --accept-loss"
        )
    repair = "they do once the disk can be read" if outcome.unread else "bring the data back"
    return (
        f"so the topics that were in use do not load; {repair}, or give the missing messages up by"
        " starting this server once with --accept-loss"
    )


def _place(position: LogPosition) -> str:
    return f"offset {position.offset} of {file_name(position.file_id)}"

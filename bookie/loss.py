"""Decides how a bookie starts after its disk has lost data (R17)."""

from __future__ import annotations

import logging

from bookie.ledger_state import NodeState
from bookie.log_files import file_name
from bookie.log_record import LogRecord
from bookie.record import LOG_START, LogPosition, RecordKind
from bookie.replay import ReplayOutcome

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
    if outcome.rolled_back:
        _log_rollback(outcome, only_copy=only_copy)
        if only_copy and not outcome.damaged:
            text = f"the log was set back from {outcome.reported_mark} to {outcome.end}"
            return node_state, LogRecord.control(RecordKind.AUDIT, text.encode())
    else:
        _log.error(
            "this bookie has lost data and is in limbo, so ledger recovery waits for other"
            " copies; if there are none, start it once with --accept-loss"
        )
    node_state = node_state.entered_limbo(tuple(damage.start for damage in outcome.corrupt))
    return node_state, LogRecord.control(RecordKind.NODE_STATE, node_state.encode())


def _log_rollback(outcome: ReplayOutcome, *, only_copy: bool) -> None:
    if outcome.end == LOG_START:
        found = "this disk is empty, but the bookie has stored data before"
    else:
        found = (
            f"the log ends at {_place(outcome.end)}, but was once synced up to"
            f" {_place(outcome.reported_mark)}: this disk was restored to an earlier state"
        )
    if only_copy:
        _log.error(
            "%s, or its folder was copied while in use; the newest messages and acknowledgements"
            " may be missing, but all earlier ones are intact",
            found,
        )
        return
    _log.error(
        "%s; the bookie is in limbo, so ledger recovery may wait for other bookies; keep them"
        " running, and this bookie will copy its missing entries from them and leave limbo",
        found,
    )


def _place(position: LogPosition) -> str:
    return f"offset {position.offset} of {file_name(position.file_id)}"

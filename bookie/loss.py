"""How a bookie starts when its disk has lost data (R17)."""

from __future__ import annotations

import logging

from bookie.ledger_state import NodeState
from bookie.log import LogRecord
from bookie.log_files import file_name
from bookie.record import LOG_START, LogPosition, RecordKind
from bookie.replay import ReplayOutcome

_log = logging.getLogger(__name__)


def handle_loss(
    outcome: ReplayOutcome, node_state: NodeState, *, only_copy: bool
) -> tuple[NodeState, LogRecord]:
    """The new state of the bookie, and the record that stores it.

    In limbo, recovery waits for the other copies. For an only copy it would wait for ever. After a
    restored snapshot, such a copy lacks only its newest end, so denying that end cuts off nothing
    that is still here.
    """
    if outcome.rolled_back:
        _log_rollback(outcome, only_copy=only_copy)
        if only_copy and not outcome.damaged:
            text = f"the log was set back from {outcome.reported_mark} to {outcome.end}"
            return node_state, LogRecord.control(RecordKind.AUDIT, text.encode())
    else:
        _log.error(
            "something of this bookie is lost: it denies nothing (limbo), so recovery waits for"
            " other copies. If there are none, start it once with --accept-loss"
        )
    node_state = node_state.entered_limbo(tuple(damage.start for damage in outcome.corrupt))
    return node_state, LogRecord.control(RecordKind.NODE_STATE, node_state.encode())


def _log_rollback(outcome: ReplayOutcome, *, only_copy: bool) -> None:
    if outcome.end == LOG_START:
        found = "this disk is empty, but the bookie has stored data before"
    else:
        found = f"the log ends at {_place(outcome.end)}, but was synced up to"
        found += (
            f" {_place(outcome.reported_mark)} once: this disk was set back to an earlier moment"
        )
    if only_copy:
        _log.error(
            "%s, or its folder was copied while it was in use. The newest messages and"
            " acknowledgements may be missing; everything before them is here",
            found,
        )
        return
    _log.error(
        "%s. It serves what it has and denies nothing (limbo), so recovery may wait for other"
        " bookies. Keep them running: it copies what it lacks from them, and then leaves limbo by"
        " itself",
        found,
    )


def _place(position: LogPosition) -> str:
    return f"{position.offset} of {file_name(position.file_id)}"

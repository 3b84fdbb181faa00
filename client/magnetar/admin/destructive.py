"""Chooses the command that `doctor` and the console highlight, which people may copy unread.

Programs get the finding unchanged, because they rely on its command to fix the problem.
"""

import re
import shlex
from dataclasses import replace
from typing import Final

from magnetar.admin.inspection_values import Finding

_INSPECTIONS: Final = {
    "admin devices disconnect": "admin devices get",
    "admin devices end-session": "admin devices get",
    "admin groups delete": "admin groups get",
    "admin queues purge": "admin queues get",
    "admin subscriptions delete": "admin subscriptions stats",
}
"""Destructive commands, each with a command that only reads and takes the same arguments."""
_POLICY_CHANGE: Final = re.compile(r"\w+=.*")
_HARMLESS_CHANGE: Final = re.compile(r".*=(-1|producer_hold)|dead_letter_policies=.*")


def inspection_first(finding: Finding) -> Finding:
    """Move a destructive command to the end of the remedy, and offer one that only reads."""
    if not (inspection := _inspection_before(finding)):
        return finding
    remedy = finding.remedy
    if finding.command not in remedy:
        remedy += f" (`{finding.command}`)"
    return replace(finding, remedy=remedy, command=f"magnetar {inspection}")


def _inspection_before(finding: Finding) -> str:
    command = finding.command.removeprefix("magnetar ")
    for destructive, inspection in _INSPECTIONS.items():
        if command.startswith(f"{destructive} "):
            return inspection + command.removeprefix(destructive)
    if command.startswith("cluster decommission "):
        return "admin bookies list"
    if command.startswith("admin topics forget-producers "):
        return shlex.join(["admin", "topics", "stats", *shlex.split(command)[3:-1]])
    if command.startswith("admin transactions abort "):
        scope = [f"--namespace={finding.subject.namespace}"] if finding.subject else []
        return shlex.join(["admin", "transactions", "list", *scope])
    if command.startswith("admin policies set "):
        scope = shlex.split(command)[3:]
        changes = []
        while scope and _POLICY_CHANGE.fullmatch(scope[0]):
            changes.append(scope.pop(0))
        if not all(map(_HARMLESS_CHANGE.fullmatch, changes)):
            scope = [] if scope == ["--cluster"] else scope
            return shlex.join(["admin", "policies", "effective", *scope])
    return ""

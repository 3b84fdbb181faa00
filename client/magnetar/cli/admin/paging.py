"""The options of the commands that list one page, and the note below such a page."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.escapes import escaped

if TYPE_CHECKING:
    from magnetar.admin.pages import PageInfo

Search = Annotated[str, typer.Option("--search", help="Only rows that contain this text.")]
Sort = Annotated[
    str, typer.Option("--sort", help="Column to sort by. A leading - means descending.")
]
Offset = Annotated[int, typer.Option("--offset", help="Number of rows to skip.")]
Limit = Annotated[int, typer.Option("--limit", help="Maximum number of rows, up to 1,000.")]


def note_on(page: PageInfo, offset: int, shown: int) -> None:
    """Say on stderr whether more rows follow, and which brokers' rows are missing."""
    if (end := offset + shown) < page.matching:
        typer.echo(f"{page.matching - end:,} more; continue with --offset {end}", err=True)
    for name, reason in sorted(page.unanswered.items()):
        typer.echo(escaped(f"the list is incomplete: broker {name}: {reason}"), err=True)

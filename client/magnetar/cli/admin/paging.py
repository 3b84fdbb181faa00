"""The options of the commands that list one page, and the note below such a page."""

from typing import Annotated

import typer

from magnetar.admin.pages import MAX_OFFSET, PageInfo
from magnetar.escapes import escaped

Search = Annotated[str, typer.Option("--search", help="Only rows that contain this text.")]
Sort = Annotated[
    str, typer.Option("--sort", help="Column to sort by. A leading - means descending.")
]
Offset = Annotated[int, typer.Option("--offset", help="Number of rows to skip.")]
Limit = Annotated[int, typer.Option("--limit", help="Maximum number of rows, up to 1,000.")]


def note_on(page: PageInfo, offset: int, shown: int, next_after: str = "") -> None:
    """Say on stderr whether more rows follow, and which brokers' rows are missing."""
    if (end := offset + shown) < page.matching:
        remedy = f"continue with --offset {end}"
        if next_after and not offset:
            remedy = f"continue with --after {next_after}"
        elif end > MAX_OFFSET:
            remedy = "use --search, or reverse the order"
        typer.echo(escaped(f"{page.matching - end:,} more; {remedy}"), err=True)
    for name, reason in sorted(page.unanswered.items()):
        typer.echo(escaped(f"the list is incomplete: broker {name}: {reason}"), err=True)

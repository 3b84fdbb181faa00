"""Parses a tag filter: `TagA || TagB`, or `*` for every message."""

from broker.selector.lexer import MAX_FILTER_CHARACTERS, FilterSyntaxError

MAX_TAGS = 128


def parse_tags(text: str) -> frozenset[str] | None:
    """Return the tags in `text`, or None if it is `*` or empty. Raises FilterSyntaxError."""
    if len(text) > MAX_FILTER_CHARACTERS:
        raise FilterSyntaxError(
            f"the tag filter is longer than {MAX_FILTER_CHARACTERS} characters",
            text,
            MAX_FILTER_CHARACTERS,
        )
    if text.strip() in ("", "*"):
        return None
    found: set[str] = set()
    at = 0
    for part in text.split("||"):
        tag = part.strip()
        start = at + len(part) - len(part.lstrip())
        if not tag:
            raise FilterSyntaxError(
                "expected a tag on each side of ||", text, min(start, len(text))
            )
        if tag == "*":
            raise FilterSyntaxError("* cannot be combined with other tags", text, start)
        if "|" in tag:
            raise FilterSyntaxError(
                "unexpected '|'; join tags with ||", text, text.index("|", start)
            )
        if any(one.isspace() for one in tag):
            raise FilterSyntaxError("a tag must not contain spaces; join tags with ||", text, start)
        found.add(tag)
        at += len(part) + 2
    if len(found) > MAX_TAGS:
        raise FilterSyntaxError(f"too many tags: {len(found)}, the limit is {MAX_TAGS}", text, 0)
    return frozenset(found)

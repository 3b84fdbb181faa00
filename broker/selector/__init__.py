"""Message filters: tags and property expressions, evaluated by the broker.

Parsing is bounded, and errors point at the mistake. Evaluation never raises, and its cost is
bounded by the size of the expression. Start reading at `message_filter`, then `expression`.
"""

from broker.selector.lexer import FilterSyntaxError
from broker.selector.message_filter import MessageFilter, parse_filter

__all__ = ["FilterSyntaxError", "MessageFilter", "parse_filter"]

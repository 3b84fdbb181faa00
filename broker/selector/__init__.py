"""Message filters: tags and property expressions, evaluated by the broker.

The size of a filter is limited, and syntax errors show their position. Evaluation never raises, and
its cost is bounded by the size of the expression.

- `message_filter`: a consumer's complete filter.
- `inclusion`: whether one filter accepts all that another does, and one that includes two.
- `tags`: parses a list of tags.
- `expression`: the syntax tree of an expression.
- `lexer`: splits an expression into tokens.
- `parser`: builds the syntax tree and checks types.
- `evaluation`: compiles the tree to a function.
- `json_body`: reads values from JSON payloads, which only searches can use.
- `like`: matches LIKE patterns.
"""

from broker.selector.inclusion import includes, widened
from broker.selector.lexer import FilterSyntaxError
from broker.selector.message_filter import AnyFilter, MessageFilter, parse_filter, texts_of

__all__ = [
    "AnyFilter",
    "FilterSyntaxError",
    "MessageFilter",
    "includes",
    "parse_filter",
    "texts_of",
    "widened",
]

"""Compares two JSON Schemas by the values that they accept.

- `rules`: translates the keywords of every draft into a few kinds of rule, without annotations.
- `scalars`: checks a number or a string against a rule.
- `written`: derives from rules what a writer may write.
- `comparison`: proves that those values satisfy the reader's rules.
"""

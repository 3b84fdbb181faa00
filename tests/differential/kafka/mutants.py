"""Former faults that the differential test must find, each as replacements of source text."""

from __future__ import annotations

MUTANTS = ()

"""Former faults that the differential test must find, each as replacements of source text."""

MUTANTS = ()

"""The result of a run as `pages` in Markdown and HTML, with a `chart`."""

# The other workflows pin their libraries, but users get the newest ones.
name: Weekly

on:
  schedule:
    - cron: "41 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  newest-libraries:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make test-newest

  # Only the SDK runs on Python 3.15, so the tests and their broker use another Python.
  newest-python:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: ./.github/actions/set-up
      - run: python3.15 -V && .venv/bin/python -m pytest tests/installation/test_newest_python.py

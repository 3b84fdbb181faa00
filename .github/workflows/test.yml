# What every change must pass. It runs the same targets as .ci/run.
name: Test

on:
  push:
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      PYTEST_ADDOPTS: --require-programs
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/set-up
        with:
          system-packages: test
          conda-program: actionlint
      - run: make test
      - run: make test-extended
      - run: make docs
      - if: failure()
        uses: ./.github/actions/keep-logs
        with:
          name: test

  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    env:
      PYTEST_ADDOPTS: --require-programs
      MAGNETAR_BASE_IMAGE: python:3.14-slim-trixie
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/set-up
        with:
          system-packages: compose
      # Without root, the chaos scenario is skipped.
      - run: sudo --preserve-env env PATH="$PATH" make test-compose
      - if: failure()
        uses: ./.github/actions/keep-logs
        with:
          name: compose

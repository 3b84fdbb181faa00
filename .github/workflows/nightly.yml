# What takes too long for each change. The random tests start at a new seed in each run, and print
# the seeds that fail.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

defaults:
  run:
    shell: bash # sets pipefail, so that `tee` does not hide a failure

env:
  PYTHONUNBUFFERED: "1"

jobs:
  slow:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    env:
      PYTEST_ADDOPTS: --require-programs
      MAGNETAR_BASE_IMAGE: python:3.14-slim-trixie
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests of earlier releases take them from git
          persist-credentials: false
      - uses: ./.github/actions/set-up
        with:
          system-packages: all
          conda-program: micromamba
      - name: Let slapd read the tests' temporary folders
        run: |
          if sudo grep --quiet slapd /sys/kernel/security/apparmor/profiles; then
            sudo apparmor_parser --remove /etc/apparmor.d/usr.sbin.slapd
          fi
      # Without root, the tests that mount a disk or break containers are skipped.
      - run: sudo --preserve-env env PATH="$PATH" make test-all 2>&1 | tee "$RUNNER_TEMP/output.log"
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: slow

  interop:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/set-up
        with:
          system-packages: interop
          conda-program: micromamba
      - name: Install Rust, which builds rabbitmqadmin
        run: rustup default 1.100
      - run: make test-interop 2>&1 | tee "$RUNNER_TEMP/output.log"
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: interop

  # Pulsar and Kafka need Java and Maven. The other two come from conda-forge.
  differential:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        system: [kafka, rabbitmq, mosquitto, pulsar]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/set-up
        with:
          conda-program: micromamba
      - run: make differential SYSTEM=${{ matrix.system }} MINUTES=20 2>&1 | tee "$RUNNER_TEMP/output.log"
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: differential-${{ matrix.system }}

  models:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: sim
            command: make sim SEEDS=2000
          - name: sim-mutants
            command: make sim-mutants
          - name: lifecycle
            command: make lifecycle SEEDS=200
          - name: lifecycle-mutants
            command: make lifecycle-mutants
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/set-up
      - run: ${{ matrix.command }} 2>&1 | tee "$RUNNER_TEMP/output.log"
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: ${{ matrix.name }}

name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

# The steps of .ci/run, side by side, and with the tests of .ci/long-tests.
jobs:
  check:
    name: check, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"] # each has its own versions of some dependencies
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          python: ${{ matrix.python }}
      - run: make check

  docs:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: make docs

  test:
    name: ${{ matrix.target }}, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        target: [test, test-heavy]
        python: ["3.11", "3.14", "3.15"] # the oldest in pyproject.toml, that of the image, and the newest
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests check out earlier releases
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          python: ${{ matrix.python }}
      - run: make ${{ matrix.target }}
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs

  last-release:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the tests come from the release's commit
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: make test-last-release
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs

  bench:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: make test-make-bench
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs

  peers:
    name: peers, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.15"] # the oldest and the newest in pyproject.toml
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests check out earlier releases
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          python: ${{ matrix.python }}
      - run: make test-peers
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs

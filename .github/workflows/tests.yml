# The quick and medium tests on each system that hraftd supports, and the checks of types and
# style.
name: tests

on:
  push:
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  tests:
    runs-on: ${{ matrix.system }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-latest, macos-latest, windows-latest]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: setup.py
      - run: python -m pip install -e ".[test]"
      - run: python -m pytest -m "not slow"
      - run: trial --reporter=summary tests
        # The tests of the benchmarks cannot be imported on Windows.
        if: runner.os != 'Windows'

  style:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: setup.py
      - run: python -m pip install ".[dev]"
      - run: python -m mypy
      - run: python -m ruff check .
      - run: python -m ruff format --check .

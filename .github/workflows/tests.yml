# The quick tests on Linux, macOS and Windows, and the files of a release.
# `.ci/run` is the whole check. It needs root and the servers of other projects.
name: Tests

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  unix:
    name: Python ${{ matrix.python }} on ${{ matrix.system }}
    runs-on: ${{ matrix.system }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-latest, macos-latest]
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # some tests read earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make test
      - run: .venv/bin/pytest -m "" tests/platforms/test_macos.py
        if: runner.os == 'macOS'

  windows:
    name: Python ${{ matrix.python }} on Windows
    runs-on: windows-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: pip install --editable ".[postgresql,transactions,django,fsspec]" pytest pytest-timeout
      - run: python -m pytest -c tests/platforms/windows/pytest.ini tests/platforms/test_windows.py

  # Nodes gain from compiled modules. Windows runs none, and takes the pure wheel.
  compiled-wheels:
    name: Wheels for Python ${{ matrix.python }} on ${{ matrix.system }}
    if: github.event_name != 'pull_request'
    needs: [unix, windows]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-latest, ubuntu-24.04-arm, macos-latest]
        python: ["314", "315"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: pipx run cibuildwheel --output-dir dist
        env:
          CIBW_BUILD: cp${{ matrix.python }}-{manylinux,macosx}_*
      - uses: actions/upload-artifact@v5
        with:
          name: compiled-${{ matrix.system }}-${{ matrix.python }}
          path: dist/*.whl
          if-no-files-found: error

  pure-wheel:
    name: Source archive and pure wheel
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: pipx run build
      - uses: actions/upload-artifact@v5
        with:
          name: pure
          path: dist/*
          if-no-files-found: error

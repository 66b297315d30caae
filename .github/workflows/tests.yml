# Each job only calls tox. This file passes actionlint, but has not yet run on a hosted service.
name: tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  tox:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { environment: lint }
          - { environment: types }
          - { environment: docs }
          - { environment: clocks }
          - { environment: long }
          - { environment: editable }
          - { environment: lowest-fast }
          - { environment: py311-quick }
          - { environment: py312-quick, python: "3.12" }
          - { environment: py313-quick, python: "3.13" }
          - { environment: py314-quick, python: "3.14" }
          - { environment: py315-quick, python: "3.15" }
          - { environment: py313-quick, python: "3.13", system: macos-latest }
    runs-on: ${{ matrix.system || 'ubuntu-latest' }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          # Some tests run earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python || '3.11' }}
      - run: python -m pip install tox
      - name: Allow the user namespaces in which the runbooks are tested
        if: runner.os == 'Linux'
        run: sudo sysctl --ignore --write kernel.apparmor_restrict_unprivileged_userns=0
      - name: Install PostgreSQL, without which the test of Django then fails
        if: matrix.environment == 'clocks'
        run: |
          sudo apt-get update -qq
          sudo apt-get install -qq postgresql
          echo "RAFT_POSTGRES=$(dirname /usr/lib/postgresql/*/bin/initdb | tail -n 1)" >> "$GITHUB_ENV"
      - run: tox -e ${{ matrix.environment }}
        env:
          # With this variable the runbooks fail where they would be skipped.
          RAFT_NEEDS_NAMESPACES: "1"

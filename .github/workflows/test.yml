# The two commands of the README, in the usual shells of each system. `.ci/run` checks much more.
name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  readme:
    name: ${{ matrix.command }} (${{ matrix.system.os }}, ${{ matrix.system.python }})
    strategy:
      fail-fast: false
      matrix:
        # Each command has its own job, so a failing test does not hide whether the demo runs.
        command:
          - pip install ".[demo]" && ipclusterz demo
          - pip install ".[test]" && pytest
        system:
          - { os: ubuntu-latest, python: "3.11", shell: bash }
          - { os: macos-latest, python: "3.13", shell: "zsh -e {0}" }
          - { os: windows-latest, python: "3.11", shell: cmd }
          - { os: windows-latest, python: "3.13", shell: pwsh }
    runs-on: ${{ matrix.system.os }}
    timeout-minutes: 45
    defaults:
      run:
        shell: ${{ matrix.system.shell }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.system.python }}
      - run: ${{ matrix.command }}

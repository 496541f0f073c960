name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  schedule:  # dependencies have no upper bounds, and we use some of their private names
    - cron: "17 4 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    name: make check
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: pip install -e ".[dev]"
      - run: make check

  # Each section of `.ci/run --all` becomes a job.
  list:
    name: list the sections
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      sections: ${{ steps.list.outputs.sections }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        run: |
          sections=$(.ci/run --list | cut -d ' ' -f 1 | jq --raw-input . | jq --slurp --compact-output .)
          echo "sections=$sections" >> "$GITHUB_OUTPUT"

  section:
    name: ${{ matrix.section }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        section: ${{ fromJSON(needs.list.outputs.sections) }}
    runs-on: ubuntu-latest
    # The scripts are for Debian. Tests of services and limits create namespaces and mounts.
    container:
      image: python:3.15-bookworm
      options: --privileged --init --shm-size=4g
    timeout-minutes: 60
    env:
      UV_TORCH_BACKEND: cpu  # see .ci/install
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          generate-run-shell: false
      # Without them, this section skips its tests of PostgreSQL and MPI.
      - if: matrix.section == 'oldest'
        run: .ci/services "$RUNNER_TEMP"
      - run: .ci/run ${{ matrix.section }}

  # The two commands of the README, in the usual shells of the systems that `.ci/run` imitates.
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
          - { os: macos-latest, python: "3.15", shell: "zsh -e {0}" }
          - { os: windows-latest, python: "3.14", shell: cmd }
          - { os: windows-latest, python: "3.15", shell: pwsh }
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

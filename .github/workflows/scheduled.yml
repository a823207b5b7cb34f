# Checks whose result can change without a commit. They gate no pull request.
name: Scheduled
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: Slow simulations
            command: .ci/slow simulations
          - name: Newest dependencies
            command: PINS=off .ci/run
          - name: Newest dependencies, slow tests
            command: PINS=off .ci/slow agents
          - name: Lowest dependencies
            command: .ci/lowest -n 3 --dist loadgroup
          - name: Newest and oldest training frameworks
            command: PINS=off .ci/slow training
          - name: Packages and guests
            command: .ci/slow deploy
          - name: Newest Python
            command: .ci/slow pythons
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-python@v6
      - uses: mamba-org/setup-micromamba@v3
      # A runner has no recorded data.
      - run: sudo env "PATH=$PATH" SKIPS=allow WEEKLY=on ${{ matrix.command }}

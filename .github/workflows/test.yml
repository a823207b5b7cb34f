name: Test
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        part: [run lint, run quick, run agents, run simulations, slow last-release]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      # The compatibility tests install earlier releases from the history.
      - uses: actions/checkout@v7
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-python@v6
      - uses: mamba-org/setup-micromamba@v3
      - name: Run one part of the checks
        # As root, it installs Prometheus, Slurm and the other programs that tests use.
        run: sudo env "PATH=$PATH" SKIPS=allow .ci/${{ matrix.part }}

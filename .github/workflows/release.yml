name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-python@v6
      - name: Check that the tag matches the version
        run: grep -Fx "__version__ = \"${GITHUB_REF_NAME#v}\"" esnode/__init__.py
      - name: Run the quick tests
        run: |
          python3 -m venv .venv
          .venv/bin/pip install --constraint .ci/pins/project.txt -e '.[dev]'
          .venv/bin/python -m pytest -n auto --dist loadgroup --hypothesis-profile seeded
      - uses: mamba-org/setup-micromamba@v3
      - name: Build the chart and the packages
        run: |
          sudo apt-get update && sudo apt-get install --yes rpm
          helm package deploy/helm/esnode-core --destination dist
          deploy/build.sh --release-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download"
      - uses: actions/upload-artifact@v7
        with: {name: dist, path: dist}

  install:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/download-artifact@v8
        with: {name: dist, path: dist}
      - name: Install the deb and query its agent
        run: |
          sudo dpkg -i dist/esnode_*_"$(dpkg --print-architecture)".deb
          sudo esnode power gate

  archives:
    needs: build
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, archive: linux-x86_64.tar.gz, python: bin/python3, command: esnode}
          - {runner: ubuntu-24.04-arm, archive: linux-aarch64.tar.gz, python: bin/python3, command: esnode}
          - {runner: macos-15, archive: macos-aarch64.tar.gz, python: bin/python3, command: esnode}
          - {runner: windows-2025, archive: windows-x86_64.zip, python: python.exe, command: esnode.exe}
    runs-on: ${{ matrix.runner }}
    defaults:
      run: {shell: bash}
    steps:
      - uses: actions/checkout@v7
        with: {path: source, sparse-checkout: .ci, persist-credentials: false}
      - uses: actions/download-artifact@v8
        with: {name: dist, path: dist}
      - name: Unpack the archive
        env:
          ARCHIVE: dist/esnode-core-${{ matrix.archive }}
        run: if [[ $ARCHIVE = *.zip ]]; then 7z x "$ARCHIVE"; else tar -xf "$ARCHIVE"; fi
      - name: Make keys, serve metrics and open the console
        run: esnode/python/${{ matrix.python }} -I source/.ci/smoke.py "$PWD/esnode/bin/${{ matrix.command }}"
      - name: Install and uninstall with install.sh
        if: runner.os != 'Windows'
        run: |
          sudo sh dist/install.sh --no-service dist
          /usr/local/bin/esnode --version
          sudo sh dist/install.sh --uninstall

  publish:
    needs: [install, archives]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      id-token: write
      attestations: write
      artifact-metadata: write
    steps:
      - uses: actions/download-artifact@v8
        with: {name: dist, path: dist}
      - name: Attest the provenance of every file
        uses: actions/attest@v4
        with: {subject-path: dist/*}
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes dist/*

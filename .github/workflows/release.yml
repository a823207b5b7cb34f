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
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      - name: Check that the tag matches the version
        run: grep -Fx "__version__ = \"${GITHUB_REF_NAME#v}\"" esnode/__init__.py
      - name: Run the quick tests
        run: |
          python3 -m venv .venv
          .venv/bin/pip install -e '.[dev]'
          .venv/bin/python -m pytest -n auto --dist loadgroup
      - uses: mamba-org/setup-micromamba@v2
      - name: Build the chart and the packages
        run: |
          sudo apt-get update && sudo apt-get install --yes rpm
          helm package deploy/helm/esnode-core --destination dist
          deploy/build.sh
      - uses: actions/upload-artifact@v4
        with: {name: dist, path: dist}

  install:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-22.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/download-artifact@v4
        with: {name: dist, path: dist}
      - name: Install the deb and query its agent
        run: |
          sudo dpkg -i dist/esnode_*_"$(dpkg --print-architecture)".deb
          sudo esnode power gate

  publish:
    needs: install
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with: {name: dist, path: dist}
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes dist/*

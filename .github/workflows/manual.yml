name: Manual
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
concurrency: manual

jobs:
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
      - name: Build the site
        run: |
          python3 -m venv .venv
          .venv/bin/pip install --constraint .ci/pins/project.txt mkdocs
          .venv/bin/python -m mkdocs build --strict --site-dir site
      - uses: actions/upload-pages-artifact@v5
        with: {path: site}

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions: {pages: write, id-token: write}
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - id: pages
        uses: actions/deploy-pages@v5

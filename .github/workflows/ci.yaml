# Runs .ci/run. Each night and for a tag such as v0.8.0 it also runs all extended tests, and for a tag then `make dist`.
# It publishes nothing: the files are an artifact of the run.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 3 * * *"

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: golang:1.26-bookworm  # .ci/tools installs packages of Debian 12
      options: --privileged --init  # tests mount disks and make network namespaces
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0  # tests run the earlier releases
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 22
      - name: Install Python
        run: |
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -y -qq python3-venv
      - uses: mamba-org/setup-micromamba@v3  # for the other Pythons, Redis and actionlint
        with:
          init-shell: none
      - run: .ci/run

      - name: Run all extended tests, and allow no skips
        if: github.event_name == 'schedule' || github.ref_type == 'tag'
        run: make test-all ARGS="-m extended --skip-only=^never"

      - name: Build the release
        if: github.ref_type == 'tag'
        env:
          STORAGE_DRIVER: vfs  # the container's own files are on an overlay already
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml \
            || { echo "The tag $GITHUB_REF_NAME is not the version in pyproject.toml." >&2; exit 1; }
          apt-get install -y -qq --no-install-recommends buildah
          make dist BASE=docker.io/library/python:3.11-slim
          make dist-cluster
      - uses: actions/upload-artifact@v6
        if: github.ref_type == 'tag'
        with:
          name: holdfast-${{ github.ref_name }}
          path: dist/
          if-no-files-found: error

  # macOS runs development clusters only, so this tests what a developer does there.
  macos:
    runs-on: macos-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: .ci/laptop

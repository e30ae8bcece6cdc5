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
      image: golang:1.27-bookworm  # .ci/tools installs packages of Debian 12
      options: --privileged --init  # tests mount disks and make network namespaces
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0  # tests run the earlier releases
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - name: Trust the checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3  # for Redis, Helm and actionlint
        with:
          init-shell: none
      - name: Install Maven
        run: |
          releases=https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven
          curl --fail --silent --show-error $releases/3.10.3/apache-maven-3.10.3-bin.tar.gz | tar -xzC /opt
          echo /opt/apache-maven-3.10.3/bin >>"$GITHUB_PATH"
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
          make dist BASE=docker.io/library/python:3.15-slim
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
          python-version: "3.15"
      - run: .ci/laptop

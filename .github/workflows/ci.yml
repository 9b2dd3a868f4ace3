name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    name: make ${{ matrix.targets }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        targets: [lint docs, test, test-installed, test-slow, test-modes]
    steps:
      - uses: actions/checkout@v7
        with:
          # The compatibility tests run earlier commits.
          fetch-depth: 0
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/cache@v6
        with:
          path: ~/.m2/repository
          key: maven-${{ matrix.targets }}-${{ hashFiles('tests/support/maven.py') }}
      # Ubuntu denies user namespaces to the image's Chromium, which cannot start its sandbox without them.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the checks
        run: .ci/run ${{ matrix.targets }}

name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      # The tests of compatibility read released commits.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: rustup default 1.95.0 && rustup component add clippy rustfmt
      # The tests need root, and root needs this user's toolchain.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run

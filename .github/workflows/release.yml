name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: write

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup default 1.95.0
      - run: make packages ARCH=x86_64
      - run: make packages ARCH=aarch64
      - run: sha256sum -- * >../SHA256SUMS
        working-directory: target/packages
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." target/packages/* target/SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}

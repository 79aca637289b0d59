# A tag such as v1.2.3 builds the binaries, Debian packages, images and wheels, and attaches them to a draft release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag is the version of each package
        run: |
          for file in Cargo.toml clients/*/pyproject.toml; do
            grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" "$file"
          done
          grep -Fx "  <version>${GITHUB_REF_NAME#v}</version>" clients/java/pom.xml
      - uses: ./.github/actions/ci
        with:
          arguments: --full

  server:
    strategy:
      matrix:
        include:
          # The oldest runners, so that the binaries need no newer C library than Debian 12 has.
          - { runner: ubuntu-22.04, architecture: amd64 }
          - { runner: ubuntu-22.04-arm, architecture: arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: rustup toolchain install
      - run: deploy/package.sh
      - name: Collect the files
        run: |
          mkdir release
          cp target/package/*.deb target/package/atoll_server-*.whl release/
          tar -czf "release/atoll-$GITHUB_REF_NAME-linux-$ARCHITECTURE.tar.gz" LICENSE -C target/package atoll
          docker save "atoll:${GITHUB_REF_NAME#v}" | gzip >"release/atoll-$GITHUB_REF_NAME-image-$ARCHITECTURE.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: server-${{ matrix.architecture }}
          path: release/

  client:
    strategy:
      matrix:
        runner: [ubuntu-22.04, ubuntu-22.04-arm, macos-15, windows-2025]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: rustup toolchain install
      - run: python -m pip install "maturin>=1.17,<2"
      # On Linux, maturin gives the wheel the oldest manylinux tag that the kernel satisfies.
      - run: maturin build --release --out ../../release
        working-directory: clients/python
      - uses: actions/upload-artifact@v4
        with:
          name: client-${{ matrix.runner }}
          path: release/

  feast:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: python3 -m pip wheel --no-deps --wheel-dir release ./clients/feast-atoll
      - uses: actions/upload-artifact@v4
        with:
          name: feast
          path: release/

  draft:
    needs: [checks, server, client, feast]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: release
          merge-multiple: true
      - run: (cd release && sha256sum -- * >../SHA256SUMS)
      - run: gh release create "$GITHUB_REF_NAME" --draft --notes-file CHANGELOG.md release/* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}

name: ci
description: Runs .ci/run with the tools and dependencies of earlier runs

inputs:
  arguments:
    description: The arguments of .ci/run
    default: ""

runs:
  using: composite
  steps:
    - uses: actions/cache@v4
      with:
        path: |
          ~/.cache/atoll
          ~/.cargo/registry
          ~/.m2/repository
        key: ci-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', 'deploy/dev/*.sh', 'clients/*/pyproject.toml', 'clients/java/pom.xml') }}
        restore-keys: ci-
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-go@v6
      with:
        go-version-file: clients/go/go.mod
        cache-dependency-path: clients/go/go.sum
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2
    - run: rustup toolchain install
      shell: bash
    # Some tests mount a file system or create network namespaces, which needs root.
    - run: |
        sudo git config --system --add safe.directory "$PWD"
        sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run $ARGUMENTS
      shell: bash
      env:
        ARGUMENTS: ${{ inputs.arguments }}
        # The data of incremental builds would not fit into GitHub's cache.
        CARGO_INCREMENTAL: "0"
    - if: always()
      run: sudo chown -R "$USER" ~/.cache/atoll ~/.cargo
      shell: bash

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

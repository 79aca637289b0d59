# Sourced in the repository's top folder. Installs what the Python benchmarks need, and sets `venv`.
# ATOLL_DEV_DIR overrides the folder of the virtual environment, target/dev.
venv="${ATOLL_DEV_DIR:-$PWD/target/dev}/benches"

# A change of the dependencies makes a new environment.
wanted="$(git hash-object benches/python-environment.sh clients/python/pyproject.toml)"
if [[ "$(cat "$venv/installed" 2>/dev/null)" != "$wanted" ]]; then
    python3 -m venv --clear "$venv"
    CARGO_TARGET_DIR="$(dirname "$venv")/kernel" "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile \
        "./clients/python[history]" pandas polars "feast[duckdb,redis]==0.68.0" matplotlib msgpack pytest hopsworks==5.2.1 \
        confluent-kafka
    echo "$wanted" >"$venv/installed"
fi

clients/python/build-kernel.sh release
# The sources precede the installed client, which may be older. No cache is written to the tree.
export PYTHONPATH="$PWD/clients/python/src:$PWD/clients/feast-atoll/src" PYTHONPYCACHEPREFIX="$venv/bytecode"
unset PYTHONDONTWRITEBYTECODE

peers="$(deploy/dev/peers.sh)"
export PATH="$peers:$PATH" REDIS_SERVER="$peers/valkey-server"

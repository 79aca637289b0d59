#!/usr/bin/env bash
# deltalake 1.7.0: storage options have several spellings, such as aws_endpoint_url and AWS_ENDPOINT_URL. If
# `storage_options` has two of them, one wins at random, also from call to call within one process.
#
# A library that merges its defaults with the options of its caller thus sometimes talks to the wrong server.
#
# Remedy: compare the names without case and without the prefix aws_ before adding a default.
#
# Output seen:
#   endpoints that were called in 40 attempts: ['first', 'second']
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile deltalake==1.7.0

venv/bin/python - <<'PYTHON'
import socket

from deltalake import DeltaTable

# Nothing listens on this port, so each error names the URL that was called.
with socket.socket() as reserved:
    reserved.bind(("127.0.0.1", 0))
    server = f"http://127.0.0.1:{reserved.getsockname()[1]}"
    options = {
        "aws_endpoint_url": f"{server}/first",
        "AWS_ENDPOINT_URL": f"{server}/second",
        "allow_http": "true",
        "max_retries": "0",
        "aws_region": "us-east-1",
        "aws_access_key_id": "someone",
        "aws_secret_access_key": "a-secret",
    }
    called = set()
    for _ in range(40):
        try:
            DeltaTable("s3://bucket/table", storage_options=options)
        except Exception as error:
            called |= {name for name in ("first", "second") if f"{server}/{name}" in str(error)}
print(f"endpoints that were called in 40 attempts: {sorted(called)}")
assert called == {"first", "second"}
PYTHON

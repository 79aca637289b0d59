#!/usr/bin/env bash
# grpcio 1.86.1, Python 3.11: a call with a very long timeout fails at once with DEADLINE_EXCEEDED, although the server
# answers. That includes the usual ways to say "no limit": `sys.maxsize` and `math.inf`.
#
# The limit is the deadline, not the timeout: calls work if it is before April 2262, when the nanoseconds since 1970 no
# longer fit into a signed 64-bit integer.
#
# Remedy: pass None, or limit the timeout.
#
# Output seen:
#   no timeout: OK
#   a year: OK
#   until a day before the limit: OK
#   until a day after the limit: DEADLINE_EXCEEDED
#   sys.maxsize: DEADLINE_EXCEEDED
#   math.inf: DEADLINE_EXCEEDED
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check grpcio==1.86.1

GRPC_VERBOSITY=ERROR venv/bin/python - <<'PYTHON'
import math
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc

methods = {"Echo": grpc.unary_unary_rpc_method_handler(lambda request, context: request)}
server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("Test", methods)])
server.add_insecure_port("unix:socket")
server.start()
echo = grpc.insecure_channel("unix:socket").unary_unary("/Test/Echo")

day = 86_400
until_limit = 2**63 / 1e9 - time.time()
failed = False
for description, timeout, expected in [
    ("no timeout", None, "OK"),
    ("a year", 365 * day, "OK"),
    ("until a day before the limit", until_limit - day, "OK"),
    ("until a day after the limit", until_limit + day, "DEADLINE_EXCEEDED"),
    ("sys.maxsize", sys.maxsize, "DEADLINE_EXCEEDED"),
    ("math.inf", math.inf, "DEADLINE_EXCEEDED"),
]:
    result = echo.future(b"hello", timeout=timeout).code().name
    print(f"{description}: {result}")
    failed |= result != expected
server.stop(None).wait()
sys.exit(failed)
PYTHON

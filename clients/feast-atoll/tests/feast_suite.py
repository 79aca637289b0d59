"""The configuration with which Feast's own tests of online stores run on Atoll. README.md has the command."""

from __future__ import annotations

import os

from tests.universal.feature_repos.universal.data_sources.file import (  # type: ignore[import-not-found]
    FileDataSourceCreator,
)

STORE = {"type": "feast_atoll.AtollOnlineStore", "read_timeout": 30}

# For a comparison: HOST:PORT of a Redis server, which then replaces Atoll.
if "REDIS_ADDRESS" in os.environ:
    STORE = {"type": "redis", "connection_string": os.environ["REDIS_ADDRESS"]}

AVAILABLE_OFFLINE_STORES = [("local", FileDataSourceCreator)]

# Many tests run only for stores with certain names.
AVAILABLE_ONLINE_STORES = {os.environ.get("STORE_NAME", "redis"): (STORE, None)}

"""Records what Hopsworks' client writes to Kafka, for `hopsworks.jsonl`.

`record.sh` runs it in an environment with `hopsworks==5.2.1`, `fastavro`, `confluent-kafka` and `pyarrow`. The feature
group is one as the server returns it; encoding, schemas and headers are the client's own code.
"""

import json
from base64 import b64encode
from datetime import datetime, timezone
from types import SimpleNamespace

from hsfs.core import kafka_engine
from hsfs.feature import Feature
from hsfs.feature_group import FeatureGroup

AT = datetime(2026, 11, 20, 10, 0, 0, 123456, timezone.utc)
FEATURES = {
    "customer_id": ("bigint", "long"),
    "at": ("timestamp", {"type": "long", "logicalType": "timestamp-micros"}),
    "orders": ("int", "int"),
    "spend": ("double", "double"),
    "name": ("string", "string"),
    "picture": ("binary", "bytes"),
    "tags": ("array<string>", {"type": "array", "items": ["null", "string"]}),
    "embedding": ("array<float>", {"type": "array", "items": ["null", "float"]}),
}
SCHEMA = {
    "type": "record",
    "name": "customers_1",
    "namespace": "shop_featurestore.db",
    "fields": [{"name": name, "type": ["null", ty]} for name, (_, ty) in FEATURES.items()],
}
ROW = {
    "customer_id": 17850,
    "at": AT,
    "orders": 4,
    "spend": 12.5,
    "name": "Ada",
    "picture": b"\x00\xff",
    "tags": ["red", ""],
    "embedding": [0.5, -1.0],
}


def feature_group():
    group = FeatureGroup.__new__(FeatureGroup)
    group._subject = {"id": 1025, "subject": "customers_1", "version": 1, "schema": json.dumps(SCHEMA)}
    group._features = [Feature(name, type=ty, primary=name == "customer_id") for name, (ty, _) in FEATURES.items()]
    group._feature_store = SimpleNamespace(project_id=119)
    group._id = 15
    group._primary_key = ["customer_id"]
    group._online_enabled = False
    return group


def encode(data):
    return b64encode(data).decode()


def main():
    group = feature_group()
    feature_writers, writer = kafka_engine._get_writer_function(group)

    def record(name, row, **options):
        headers = kafka_engine._get_headers(group, **options)
        value = kafka_engine._encode_row(feature_writers, writer, dict(row))
        line = {"name": name, "timestamp_ms": int(AT.timestamp() * 1000) + 5}
        line |= {"headers": {name: encode(value) for name, value in headers.items()}}
        print(json.dumps(line | {"key": encode(str(row["customer_id"]).encode()), "value": encode(value)}))

    record("write", ROW)
    record("write of nulls", dict.fromkeys(ROW) | {"customer_id": 17850, "at": AT})
    fill = kafka_engine._online_delete_fill_values(group)
    record("delete", fill | {"customer_id": 17850}, operation="delete")
    record("write for the offline store", ROW, storage="offline")
    schema = {"id": group.subject["id"], "schemaType": "AVRO", "schema": group.subject["schema"]}
    print(json.dumps({"schema": schema}))


main()

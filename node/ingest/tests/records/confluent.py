"""Records what Confluent's serializers write to Kafka, for `confluent.jsonl`.

`record.sh` runs it in an environment with `confluent-kafka[avro,json,protobuf,schemaregistry]` and `grpcio-tools`.
The registry is the mock that belongs to the library, because no free registry has GUIDs.
"""

import json
import subprocess
import sys
import tempfile
from base64 import b64encode
from datetime import datetime, timezone
from decimal import Decimal
from pathlib import Path

from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext, StringSerializer

HERE = Path(__file__).parent
AT = datetime(2026, 11, 20, 10, 0, 0, 123000, timezone.utc)
CLICK = {
    "user": {"id": 17850},
    "at": AT,
    "orders": -3,
    "spend": 12.5,
    "ratio": 0.1,
    "views": 9007199254740993,
    "active": True,
    "name": "blue mug",
    "picture": b"\x00\xff",
    "tags": ["red", ""],
    "embedding": [0.5, -1.0],
    "device": "PHONE",
    "visits": 7,
    "counts": {"a": 1},
}
# In JSON, the serializer writes what `json.dumps` can write.
JSON_CLICK = CLICK | {"at": AT.isoformat(), "picture": "AP8="}
JSON_SCHEMA = {
    "$schema": "http://json-schema.org/draft-07/schema#",
    "title": "Click",
    "type": "object",
    "properties": {
        "user": {"type": "object", "properties": {"id": {"type": "integer"}}},
        "at": {"type": "string", "format": "date-time"},
        "orders": {"type": "integer"},
        "spend": {"oneOf": [{"type": "null"}, {"type": "number"}]},
        "tags": {"type": "array", "items": {"type": "string"}},
    },
}


def encode(data):
    return None if data is None else b64encode(data).decode()


def compile_proto():
    folder = tempfile.mkdtemp()
    command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{HERE}", f"--python_out={folder}", "click.proto"]
    subprocess.run(command, check=True)
    sys.path.insert(0, folder)
    import click_pb2

    return click_pb2


def protobuf_click(module):
    click = module.Click(**{name: value for name, value in CLICK.items() if name not in ("at", "visits")})
    click.at.FromDatetime(AT)
    click.visits.value = CLICK["visits"]
    click.session = 2**64 - 1
    return click


def main():
    registry = SchemaRegistryClient.new_client({"url": "mock://"})
    module = compile_proto()
    avro_click = CLICK | {"price": Decimal("12.30"), "checksum": b"\x00\x01\x02\x03", "referrer": {"id": 1}}
    avro_nulls = avro_click | {"spend": None, "visits": None, "referrer": None}
    avro_schema = (HERE / "click.avsc").read_text()
    json_schema = json.dumps(JSON_SCHEMA)
    key = StringSerializer()("17850")

    def record(name, serializer, value, topic):
        headers = []
        context = SerializationContext(topic, MessageField.VALUE, headers)
        data = serializer(value, context)
        headers = {name: encode(value) for name, value in headers}
        line = {"name": name, "timestamp_ms": int(AT.timestamp() * 1000) + 5, "headers": headers}
        print(json.dumps(line | {"key": encode(key), "value": encode(data)}))

    for framing, settings in (
        ("prefix", {}),
        ("header", {"schema.id.serializer": header_schema_id_serializer}),
    ):
        avro = AvroSerializer(registry, avro_schema, conf=settings)
        record(f"avro by {framing}", avro, avro_click, "avro")
        record(f"avro nulls by {framing}", avro, avro_nulls, "avro")
        protobuf = ProtobufSerializer(module.Click, registry, settings)
        record(f"protobuf by {framing}", protobuf, protobuf_click(module), "protobuf")
        record(f"protobuf without values by {framing}", protobuf, module.Click(user={"id": 17850}), "protobuf")
        record(f"json by {framing}", JSONSerializer(json_schema, registry, conf=settings), JSON_CLICK, "json")
    page = ProtobufSerializer(module.Click.User, registry, {})
    record("protobuf of a nested message", page, module.Click.User(id=17850), "protobuf")

    for subject in registry.get_subjects():
        found = registry.get_latest_version(subject)
        references = [{"name": one.name, "subject": one.subject, "version": one.version} for one in found.schema.references or []]
        schema = {"subject": subject, "version": found.version, "id": found.schema_id, "guid": found.guid}
        schema |= {"schemaType": found.schema.schema_type, "schema": found.schema.schema_str, "references": references}
        print(json.dumps({"schema": schema}))


main()

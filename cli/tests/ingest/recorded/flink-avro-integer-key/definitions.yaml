project: flink_avro_integer_key
entities:
- name: id
  keys:
  - {name: id, type: int64}
sources:
- {name: flink_avro_integer_key, topic: flink-avro-integer-key, brokers: lab, schema: value.avsc, key_schema: key.avsc}
views:
- name: features
  entity: id
  from: {source: flink_avro_integer_key}
  features:
  - {name: orders, type: int64}

project: flink_debezium_json
entities:
- name: user_id
  keys:
  - {name: user_id, type: string}
sources:
- {name: flink_debezium_json, topic: flink-debezium-json, brokers: lab}
views:
- name: features
  entity: user_id
  from: {source: flink_debezium_json}
  features:
  - {name: orders, type: int64}
  - {name: spend, type: float64}

project: flink_avro_confluent
entities:
  - { name: user, keys: [{ name: user_id, type: string }] }
sources:
  - { name: flink_avro_confluent, topic: flink-avro-confluent, brokers: lab, registry: lab }
views:
  - name: features
    entity: user
    from: { source: flink_avro_confluent }
    features: [{ name: orders, type: int64 }, { name: spend, type: float64 }]

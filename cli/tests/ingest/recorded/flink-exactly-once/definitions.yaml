project: flink_exactly_once
entities:
  - { name: user, keys: [{ name: user_id, type: string }] }
sources:
  - { name: flink_exactly_once, topic: flink-exactly-once, brokers: lab }
views:
  - name: features
    entity: user
    from: { source: flink_exactly_once }
    features: [{ name: orders, type: int64 }]

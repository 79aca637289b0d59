project: kafka_streams_hopping
entities:
  - { name: user, keys: [{ name: user_id, type: string }] }
sources:
  - { name: kafka_streams_hopping, topic: kafka-streams-hopping, brokers: lab }
views:
  - name: features
    entity: user
    from: { source: kafka_streams_hopping, keys: { user_id: $key } }
    features: [{ name: orders_10m, type: int64 }]

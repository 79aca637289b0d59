project: flink_left_join
entities:
  - { name: user, keys: [{ name: user_id, type: string }] }
sources:
  - { name: flink_left_join, topic: flink-left-join, brokers: lab, time_zone: UTC }
views:
  - name: features
    entity: user
    from: { source: flink_left_join, event_time: { field: last_ts } }
    features:
      - { name: orders, type: int64 }
      - { name: spend, type: float64 }
      - { name: tier, type: string }

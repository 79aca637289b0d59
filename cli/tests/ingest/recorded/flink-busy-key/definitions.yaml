project: flink_busy_key
entities:
- name: shop_user_id
  keys:
  - {name: shop, type: string}
  - {name: user_id, type: string}
sources:
- {name: flink_busy_key, topic: flink-busy-key, brokers: lab, time_zone: UTC}
views:
- name: features
  entity: shop_user_id
  from:
    source: flink_busy_key
    event_time: {field: last_ts}
  features:
  - {name: spend, type: float64}

project: flink_hop_window
entities:
- name: user_id
  keys:
  - {name: user_id, type: string}
sources:
- {name: flink_hop_window, topic: flink-hop-window, brokers: lab, time_zone: UTC}
views:
- name: features
  entity: user_id
  from:
    source: flink_hop_window
    event_time: {field: window_end}
  features:
  - {name: orders_10m, type: int64}

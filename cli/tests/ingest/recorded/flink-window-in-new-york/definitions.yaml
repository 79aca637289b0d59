project: flink_window_in_new_york
entities:
  - { name: user, keys: [{ name: user_id, type: string }] }
sources:
  - { name: flink_window_in_new_york, topic: flink-window-in-new-york, brokers: lab, time_zone: America/New_York }
views:
  - name: features
    entity: user
    from: { source: flink_window_in_new_york, event_time: { field: window_end } }
    features: [{ name: orders_1m, type: int64 }, { name: window_end, type: timestamp }]

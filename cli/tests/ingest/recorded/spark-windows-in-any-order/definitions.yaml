project: spark_windows_in_any_order
entities:
- name: user_id
  keys:
  - {name: user_id, type: string}
sources:
- {name: spark_windows_in_any_order, topic: spark-windows-in-any-order, brokers: lab}
views:
- name: features
  entity: user_id
  from: {source: spark_windows_in_any_order, event_time: {field: window.end}}
  features:
  - {name: orders_10m, type: int64}

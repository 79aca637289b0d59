project: quix_sliding_window
entities:
  - { name: user, keys: [{ name: user_id, type: string }] }
sources:
  - { name: quix_sliding_window, topic: quix-sliding-window, brokers: lab }
views:
  - name: features
    entity: user
    from:
      source: quix_sliding_window
      keys: { user_id: $key }
      event_time: { field: end, unit: ms }
    features:
      - { name: orders_10m, type: int64 }

project: default
entities:
  - { name: customer, keys: [{ name: customer_id, type: int64 }] }
views:
  - name: customer_stats
    entity: customer
    history: 2y
    features:
      - { name: orders, type: int64, default: 0 }
      - { name: revenue, type: float64, default: 0 }
      - { name: first_seen, type: timestamp }
      - { name: last_seen, type: timestamp }
    batch:
      connection: warehouse
      query: SELECT * FROM customer_stats WHERE day >= $start AND day < $end
      event_time: day
      start: 2026-01-01
      every: 1d
      ready_after: 2h
services:
  - name: return_visit
    features: ["customer_stats:orders", "customer_stats:revenue"]
    inputs: ["customer_stats:first_seen", "customer_stats:last_seen"]
    request: [{ name: amount, type: float64 }]
    computed:
      - { name: days_absent, expression: "seconds(customer_stats:last_seen, now()) / 86400" }
      - name: orders_per_day
        expression: "customer_stats:orders * 86400 / seconds(customer_stats:first_seen, now())"

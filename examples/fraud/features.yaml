# All features of the risk model. Training sets and lookups are both computed from this file.
entities:
  - { name: customer, keys: [{ name: customer_id, type: int64 }] }

streams:
  - name: invoices
    event_id: invoice_no  # an invoice that arrives twice counts once
    history: 2y
    fields:
      - { name: invoice_no, type: string }
      - { name: customer_id, type: int64 }
      - { name: kind, type: string }  # order or refund
      - { name: amount, type: float64 }
      - { name: first_item, type: string }

views:
  - name: orders
    entity: customer
    stream: invoices
    features:
      - { name: count_24h, aggregate: count, window: 24h, where: { kind: order } }
      - { name: count, aggregate: count, window: 90d, where: { kind: order } }
      - { name: mean, aggregate: avg, of: amount, window: 90d, where: { kind: order } }
      - { name: spread, aggregate: stddev, of: amount, window: 90d, where: { kind: order } }
      - { name: p90, aggregate: percentile, of: amount, p: 0.9, window: 90d, where: { kind: order } }
      - { name: latest, aggregate: max, of: event_time, window: 90d, where: { kind: order } }
  - name: refunds
    entity: customer
    stream: invoices
    features:
      - { name: count, aggregate: count, window: 90d, where: { kind: refund } }
      # Exact up to 32, which means 32 or more.
      - { name: items, aggregate: count_distinct, of: first_item, n: 32, window: 90d, where: { kind: refund } }

services:
  - name: risk
    features: ["orders:count_24h", "orders:count", "refunds:*"]
    inputs: ["orders:mean", "orders:spread", "orders:p90", "orders:latest"]  # read, but not returned
    request:  # the order that is being placed
      - { name: amount, type: float64 }
      - { name: lines, type: int64 }
    computed:
      - { name: z_score, expression: "(amount - orders:mean) / orders:spread" }
      - { name: amount_to_p90, expression: "amount / orders:p90" }
      - { name: amount_per_line, expression: "amount / lines" }
      - { name: hours_since_order, expression: "seconds(orders:latest, now()) / 3600" }
      - { name: refund_rate, expression: "refunds:count / (orders:count + 1)" }

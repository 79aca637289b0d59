# yaml-language-server: $schema=../../docs/reference/definitions.schema.json
# Windows that Atoll computes from the lines of invoices. `atoll demo` applies this instead of ../shop/activity.yaml.
project: shop
streams:
  - name: invoice_lines
    description: "each sale and each return of an item"
    fields:
      - { name: customer_id, type: int64 }  # null for a guest, whose lines count only for the item
      - { name: stock_code, type: string }
      - { name: kind, type: string }        # sale or return
      - { name: line, type: int32 }         # its number on the invoice, from 1
      - { name: quantity, type: int64 }
      - { name: value, type: float64 }      # GBP, negative for a return
views:
  - name: customer_activity
    entity: customer
    owner: growth@shop.example
    description: "what a customer did lately"
    tags: [core]
    stream: invoice_lines
    features:
      - { name: orders_24h, aggregate: count, window: 24h, where: { kind: sale, line: 1 } }
      - { name: orders_7d, aggregate: count, window: 7d, where: { kind: sale, line: 1 } }
      - { name: orders_30d, aggregate: count, window: 30d, where: { kind: sale, line: 1 } }
      - { name: lines_24h, aggregate: count, window: 24h, where: { kind: sale } }
      - { name: lines_7d, aggregate: count, window: 7d, where: { kind: sale } }
      - { name: lines_30d, aggregate: count, window: 30d, where: { kind: sale } }
      - { name: spend_24h, aggregate: sum, of: value, window: 24h, description: "GBP, returns taken off" }
      - { name: spend_7d, aggregate: sum, of: value, window: 7d }
      - { name: spend_30d, aggregate: sum, of: value, window: 30d }
      - { name: returns_30d, aggregate: count, window: 30d, where: { kind: return } }
      - { name: last_order_at, aggregate: max, of: event_time, window: 30d, where: { kind: sale, line: 1 } }
      - { name: recent_items, aggregate: last_n, of: stock_code, n: 10, window: 30d, where: { kind: sale } }
  - name: item_sales
    entity: item
    owner: supply@shop.example
    description: "how an item sold lately, in all regions together"
    tags: [core]
    stream: invoice_lines
    features:
      - { name: sales_24h, aggregate: count, window: 24h, where: { kind: sale } }
      - { name: sales_7d, aggregate: count, window: 7d, where: { kind: sale } }
      - { name: sales_30d, aggregate: count, window: 30d, where: { kind: sale } }
      - { name: units_24h, aggregate: sum, of: quantity, window: 24h, where: { kind: sale } }
      - { name: units_7d, aggregate: sum, of: quantity, window: 7d, where: { kind: sale } }
      - { name: units_30d, aggregate: sum, of: quantity, window: 30d, where: { kind: sale } }
      - { name: revenue_24h, aggregate: sum, of: value, window: 24h, description: "GBP, returns taken off" }
      - { name: revenue_7d, aggregate: sum, of: value, window: 7d }
      - { name: revenue_30d, aggregate: sum, of: value, window: 30d }
      - { name: returns_30d, aggregate: count, window: 30d, where: { kind: return } }
      - { name: return_rate_30d, ratio: [returns_30d, sales_30d], default: 0.0 }
      - { name: last_sold_at, aggregate: max, of: event_time, window: 30d, where: { kind: sale } }

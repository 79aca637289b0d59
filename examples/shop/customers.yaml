# yaml-language-server: $schema=../../docs/reference/definitions.schema.json
# Customers: what is known of them for good.
project: shop
entities:
  - name: customer
    keys: [{ name: customer_id, type: int64 }]
views:
  - name: customer_profile
    version: 1
    entity: customer
    owner: growth@shop.example
    description: "what is known of a customer for good"
    features:
      - { name: country, type: string, default: "unknown" }
      - { name: first_order_at, type: timestamp }
      - { name: orders, type: int64, default: 0 }
      - { name: spend, type: float64, default: 0.0, description: "GBP, returns taken off" }
      - { name: spend_profile, type: "vector<float32, 8>", description: "share of spend by quarter of the day, on weekdays and on weekends" }

# yaml-language-server: $schema=../../docs/reference/definitions.schema.json
# What happened lately, as a job of yours computes and writes it. In ../stream/activity.yaml, Atoll computes it.
project: shop
views:
  - name: customer_activity
    version: 1
    entity: customer
    # The longest window: after that the counts below would all be zero, and the row says so itself.
    ttl: 30d
    purge_after: 30d
    owner: growth@shop.example
    description: "what a customer did lately, as of the last event"
    tags: [core]
    features:
      - { name: orders_24h, type: int64, default: 0, description: "orders begun in the last 24 hours" }
      - { name: orders_7d, type: int64, default: 0 }
      - { name: orders_30d, type: int64, default: 0 }
      - { name: lines_24h, type: int64, default: 0, description: "lines bought in the last 24 hours" }
      - { name: lines_7d, type: int64, default: 0 }
      - { name: lines_30d, type: int64, default: 0 }
      - { name: spend_24h, type: float64, default: 0.0, description: "GBP, returns taken off" }
      - { name: spend_7d, type: float64, default: 0.0 }
      - { name: spend_30d, type: float64, default: 0.0 }
      - { name: returns_30d, type: int64, default: 0, description: "lines returned" }
      - { name: last_order_at, type: timestamp, description: "null where there are only returns" }
      - { name: basket_items, type: int64, description: "lines of the last order" }
      - { name: basket_value, type: float64, description: "GBP of the last order" }
      - { name: recent_items, type: list<string>, description: "the last ten items bought, newest first" }
  - name: item_sales
    version: 1
    entity: item
    ttl: 30d
    purge_after: 30d
    owner: supply@shop.example
    description: "how an item sold lately, as of the last event"
    tags: [core]
    # Items sell in every region, and each region counts what it sold itself: read anywhere, it is the sum.
    # Buyers can be summed too, because each customer belongs to one region.
    features:
      - { name: sales_24h, type: int64, combine: sum, default: 0, description: "lines sold in the last 24 hours" }
      - { name: sales_7d, type: int64, combine: sum, default: 0 }
      - { name: sales_30d, type: int64, combine: sum, default: 0 }
      - { name: units_24h, type: int64, combine: sum, default: 0, description: "pieces sold in the last 24 hours" }
      - { name: units_7d, type: int64, combine: sum, default: 0 }
      - { name: units_30d, type: int64, combine: sum, default: 0 }
      - { name: revenue_24h, type: float64, combine: sum, default: 0.0, description: "GBP, returns taken off" }
      - { name: revenue_7d, type: float64, combine: sum, default: 0.0 }
      - { name: revenue_30d, type: float64, combine: sum, default: 0.0 }
      - { name: returned_30d, type: int64, combine: sum, default: 0, description: "pieces that came back" }
      - { name: buyers_30d, type: int64, combine: sum, default: 0, description: "different customers, as far as they are known" }
      - { name: last_sold_at, type: timestamp, combine: max }

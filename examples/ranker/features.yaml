# All features of the ranker. Training sets and lookups are both computed from this file.
entities:
  - { name: customer, keys: [{ name: customer_id, type: int64 }] }
  - { name: item, keys: [{ name: item_id, type: string }] }
  - name: customer_category
    keys: [{ name: customer_id, type: int64 }, { name: category, type: string }]
    part_of: customer

streams:
  - name: purchases
    fields:
      - { name: customer_id, type: int64 }
      - { name: item_id, type: string }
      - { name: quantity, type: int64 }
      - { name: price, type: float64 }
      # Writers do not send these two fields. Atoll adds them to each purchase.
      - { name: category, lookup: "catalog:category" }
      - { name: value, expression: "quantity * price" }

views:
  - name: catalog
    entity: item
    features:
      - { name: category, type: string }

  # The output of the embedding model.
  - name: taste
    entity: customer
    features:
      - { name: embedding, type: "vector<float32, 16>" }
  - name: style
    entity: item
    features:
      - { name: embedding, type: "vector<float32, 16>" }

  # Atoll computes these views from the purchases.
  - name: sales
    entity: item
    stream: purchases
    features:
      - { name: week, aggregate: count, window: 7d }
      - { name: month, aggregate: count, window: 30d }
  - name: recent
    entity: customer
    stream: purchases
    features:
      - { name: items, aggregate: last_n, of: item_id, n: 100, window: 60d }
      - { name: spending, aggregate: sum, of: value, window: 60d, half_life: 14d }
  - name: interest
    entity: customer_category
    stream: purchases
    features:
      - { name: purchases, aggregate: count, window: 60d, half_life: 14d }
      - { name: spending, aggregate: sum, of: value, window: 60d, half_life: 14d }

services:
  - name: ranker
    features:
      - sales:*
      # The customer's interest in the category of each candidate.
      - { features: "interest:*", as: affinity, keys: { category: "catalog:category" } }
    inputs: ["taste:embedding", "style:embedding", "recent:*", "catalog:*"]  # read, but not returned
    computed:
      - { name: similarity, expression: "cosine(taste:embedding, style:embedding)" }
      - { name: spending_share, expression: "affinity:spending / recent:spending" }
      - { name: times_bought, expression: "count_of(recent:items, item_id)", default: 0 }
      - { name: trend, expression: "(sales:week + 1) / (sales:month + 4)" }

# The service of ModelServerTest, with each kind of feature that a matrix can contain.
project: shop
entities:
  - { name: customer, keys: [{ name: customer_id, type: int64 }] }
  - { name: item, keys: [{ name: stock_code, type: string }] }
views:
  - name: profile
    entity: customer
    features: [{ name: orders, type: int64 }, { name: taste, type: "vector<float32, 3>" }]
  - name: catalog
    entity: item
    features:
      - { name: price, type: float64, default: 9.99 }
      - { name: units, type: int32 }
      - { name: in_stock, type: bool }
      - { name: color, type: string, categories: [red, green] }
      - { name: listed_at, type: timestamp }
      - { name: topics, type: "vector<float32, 3>" }
      - { name: look, type: "vector<float16, 2>" }
      - { name: size, type: "vector<int8, 1>" }
services:
  - name: ranking
    features: ["profile:*", "catalog:*"]
    computed: [{ name: similarity, expression: "cosine(profile:taste, catalog:topics)" }]

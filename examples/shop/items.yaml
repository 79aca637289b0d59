# yaml-language-server: $schema=../../docs/reference/definitions.schema.json
# Stock items: how they are described.
project: shop
entities:
  - name: item
    keys: [{ name: stock_code, type: string }]
views:
  - name: item_catalog
    version: 1
    entity: item
    owner: supply@shop.example
    description: "what an item is called and costs"
    features:
      - { name: description, type: string, description: "of the last line; null where that had none" }
      - { name: descriptions, type: int32, combine: max, default: 0, description: "how many different ones a region had" }
      - { name: unit_price, type: float64, description: "GBP, of the last sale" }
      - { name: first_sold_at, type: timestamp, combine: min }

# yaml-language-server: $schema=../../docs/reference/definitions.schema.json
# A change of examples/shop. `atoll demo` proposes it, and you can review it in the console.
project: shop
views:
  - name: item_catalog
    entity: item
    freshness: 10m
    features:
      - { name: return_rate, type: float64, default: 0.0, description: "units ever returned for each unit sold" }

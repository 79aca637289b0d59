# The definitions that the cases in cases.json use.
project: conformance
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: item, keys: [{ name: code, type: string }] }
  - name: device
    keys: [{ name: serial, type: bytes }, { name: slot, type: int32 }]
  - { name: day, keys: [{ name: date, type: timestamp }] }
views:
  - name: scalars
    entity: user
    features:
      - { name: flag, type: bool }
      - { name: level, type: int32 }
      - { name: orders, type: int64 }
      - { name: ratio, type: float32 }
      - { name: spend, type: float64 }
      - { name: country, type: string, categories: [de, Österreich] }
      - { name: secret, type: bytes }
      - { name: seen_at, type: timestamp }
  - name: lists
    entity: user
    features:
      - { name: flags, type: "list<bool>" }
      - { name: levels, type: "list<int32>" }
      - { name: counts, type: "list<int64>" }
      - { name: ratios, type: "list<float32>" }
      - { name: amounts, type: "list<float64>" }
      - { name: words, type: "list<string>" }
      - { name: secrets, type: "list<bytes>" }
      - { name: visits, type: "list<timestamp>" }
  - name: vectors
    entity: user
    features:
      - { name: taste, type: "vector<float32, 2>" }
      - { name: half, type: "vector<float16, 2>" }
      - { name: small, type: "vector<int8, 2>" }
  - name: sales
    entity: item
    features: [{ name: units, type: int64 }, { name: price, type: float64, default: 9.5 }]
  - name: offers
    entity: item
    ttl: 1d
    # A purged row would be NOT_FOUND, and the case for the ttl has a fixed date.
    purge_after: 36500d
    features: [{ name: discount, type: float64 }]
  - name: sensors
    entity: device
    features: [{ name: level, type: int32 }]
  - name: calendar
    entity: day
    features: [{ name: flag, type: bool }]
  - name: purchases
    entity: user
    events:
      fields: [{ name: amount, type: float64 }]
    features:
      - { name: orders, aggregate: count, window: 7d }
      - { name: spend, aggregate: sum, of: amount, window: 7d }
      - { name: amounts, aggregate: last_n, of: amount, n: 3, window: 7d }
services:
  - name: ranking
    features: ["scalars:orders", "vectors:taste", "sales:*"]
  - name: search
    features: ["vectors:taste"]
    request:
      - { name: query, type: "vector<float32, 2>" }
      - { name: boost, type: float64 }
      - { name: flag, type: bool }
      - { name: country, type: string, categories: [de, fr] }
      - { name: seen_at, type: timestamp }
    computed:
      - { name: score, expression: "dot(vectors:taste, query) * boost", default: -1.0 }

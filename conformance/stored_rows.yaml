# Each feature has the value with the latest event time. Then the TTL and the default apply.
view:
  ttl: 10d
  features:
    - { name: orders, type: int64, default: -1 }
    - { name: rating, type: float64, default: 2.5, default_for_null: true }
    - { name: tier, type: string, categories: [basic, gold] }
    - { name: visits, type: int32, combine: sum }
input:
  # A late row sets only the features that no newer row has set.
  - { id: 1, at: -1d, orders: 7 }
  - { id: 1, at: -3d, orders: 5, rating: 4.0, tier: gold }
  # For equal event times, the later write wins. Within one region, that is also true with `combine`.
  - { id: 2, at: -2d, orders: 1, visits: 3 }
  - { id: 2, at: -2d, orders: 2, visits: 4, tier: platinum }
  # A null is a value, so only `default_for_null` replaces it.
  - { id: 3, at: -2d, orders: null, rating: null }
  # A deletion hides the older rows, even if they arrive after it.
  - { id: 4, at: -2d, delete: true }
  - { id: 4, at: -3d, orders: 9, rating: 1.0 }
  - { id: 4, at: -1d, rating: 3.0 }
  - { id: 5, at: -12d, orders: 8 }
served:
  - { id: 1, orders: 7, rating: 4.0, tier: gold, visits: null }
  - { id: 2, orders: 2, visits: 4, tier: null }
  - { id: 3, orders: null, rating: 2.5 }
  - { id: 4, orders: -1, rating: 3.0 }
  - { id: 5, orders: -1 }
  - { id: 6, orders: -1, rating: 2.5, tier: null }
  - { id: null, orders: -1, rating: 2.5, tier: null }
past:
  # An example does not see a change of its own time.
  - { id: 1, at: -1d, orders: 5 }
  - { id: 1, at: -1d+1us, orders: 7 }
  - { id: 4, at: -2d, orders: 9 }
  - { id: 4, at: -2d+1us, orders: -1 }
  # A value expires just after its TTL.
  - { id: 5, at: -2d, orders: 8 }
  - { id: 5, at: -2d+1us, orders: -1 }

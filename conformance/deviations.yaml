# `stddev` is the sample standard deviation, as in SQL.
fields: [{ name: price, type: float64 }, { name: cents, type: int64 }]
view:
  features:
    - { name: prices, aggregate: stddev, of: price, window: 10d }
    - { name: spread, aggregate: stddev, of: cents, window: 10d, default: -1.0 }
    - { name: mean, aggregate: avg, of: cents, window: 10d }
    - { name: variation, ratio: [spread, mean] }
input:
  # An outlier leaves no trace once it has left the window. While it is this large, there is no result.
  - { id: 1, at: -11d, price: 1.0e+140 }
  - { id: 1, at: -3d, price: 0.5, cents: 10 }
  - { id: 1, at: -2d, price: 1.0, cents: 20 }
  - { id: 1, at: -1d, price: 1.5, cents: 30 }
  # Equal values give exactly 0, although their squares are rounded.
  - { id: 2, at: -1d, price: 19.99, cents: -9223372036854775808 }
  - { id: 2, at: -1d, price: 19.99, cents: -9223372036854775808 }
  - { id: 2, at: -1d, price: 19.99 }
  # The rounded squares of such large numbers do not show their spread.
  - { id: 3, at: -1d, cents: 1000000000000 }
  - { id: 3, at: -1d, cents: 1000000000002, price: 7.0 }
  - { id: 5, at: -3d, cents: 1700000000000, price: 1000000000.5 }
  - { id: 5, at: -2d, cents: 1700000000000, price: 1000000000.5 }
  - { id: 5, at: -2d, cents: 1700000000003, price: 1000000001.0 }
  - { id: 5, at: -1d, cents: 1700000000006, price: 1000000001.5 }
  - { id: 5, at: -1d, cents: 1700000000006, price: 1000000001.5 }
  # No float can tell these times in nanoseconds apart.
  - { id: 6, at: -1d, cents: 1800000000000000001 }
  - { id: 6, at: -1d, cents: 1800000000000000005 }
  - { id: 6, at: -1d, cents: 1800000000000000009 }
served:
  - { id: 1, prices: 0.5, spread: 10.0, variation: 0.5 }
  - { id: 2, prices: 0.0, spread: 0.0 }
  # A deviation needs two values.
  - { id: 3, prices: null, spread: 1.4142135623730951 }
  - { id: 4, prices: null, spread: -1.0, variation: null }
  - { id: 5, prices: 0.5, spread: 3.0 }
  - { id: 6, spread: 4.0 }
past:
  - { id: 1, at: -2d, spread: -1.0 }
  - { id: 1, at: -1us, prices: null, spread: 10.0 }

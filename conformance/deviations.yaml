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
  # The squares of these two lose their difference, but the range of the values restores it.
  - { id: 3, at: -1d, cents: 1000000000000 }
  - { id: 3, at: -1d, cents: 1000000000002, price: 7.0 }
served:
  - { id: 1, prices: 0.5, spread: 10.0, variation: 0.5 }
  - { id: 2, prices: 0.0, spread: 0.0 }
  # A deviation needs two values.
  - { id: 3, prices: null, spread: 1.4142135623730951 }
  - { id: 4, prices: null, spread: -1.0, variation: null }
past:
  - { id: 1, at: -2d, spread: -1.0 }
  - { id: 1, at: -1us, prices: null, spread: 10.0 }

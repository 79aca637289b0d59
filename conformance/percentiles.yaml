# A percentile is the value with the rank floor(p * (count - 1)), cut off after 7 binary digits.
# It never lies outside the smallest and the largest value of the window.
# `test_random_aggregates.py` covers the wider buckets of windows with more than 256 such values.
fields: [{ name: ms, type: int64 }, { name: change, type: float64 }]
view:
  features:
    - { name: p0, aggregate: percentile, of: ms, p: 0, window: 10d }
    - { name: p50, aggregate: percentile, of: ms, p: 0.5, window: 10d }
    - { name: p99, aggregate: percentile, of: ms, p: 0.99, window: 10d }
    - { name: p100, aggregate: percentile, of: ms, p: 1, window: 10d, default: -1.0 }
    - { name: tail, ratio: [p100, p50] }
    - { name: median, aggregate: percentile, of: change, p: 0.5, window: 10d }
input:
  - { id: 1, at: -11d, ms: 0 }
  - { id: 1, at: -4d, ms: 127 }
  - { id: 1, at: -3d, ms: 3 }
  - { id: 1, at: -2d, ms: 20 }
  # Between 512 and 1024, a bucket is 8 wide.
  - { id: 1, at: -1d, ms: 1007 }
  # Negative values are cut off toward zero too.
  - { id: 2, at: -1d, change: -1007.0 }
  - { id: 2, at: -1d, change: -2000.0 }
  - { id: 2, at: -1d, change: 5.0 }
  - { id: 3, at: -1d, change: 7.999999999999999 }
  - { id: 3, at: -1d, change: 7.999999999999999 }
  - { id: 3, at: -1d, change: 1.0 }
  # A subnormal number counts as zero, which has no sign.
  - { id: 4, at: -1d, change: -5.0e-324 }
  - { id: 4, at: -1d, change: 1.0 }
  # Their buckets begin at 19.75 and at 1000. The smaller values that have left the window do not count.
  - { id: 5, at: -11d, change: 1.0, ms: 1 }
  - { id: 5, at: -3d, change: 19.99, ms: 1003 }
  - { id: 5, at: -2d, change: 19.99, ms: 1005 }
  - { id: 5, at: -1d, change: 19.99 }
  - { id: 6, at: -1d, change: -19.99 }
served:
  - { id: 1, p0: 3.0, p50: 20.0, p99: 127.0, p100: 1000.0, tail: 50.0 }
  - { id: 2, median: -1000.0, p50: null, p100: -1.0 }
  - { id: 3, median: 7.9375 }
  - { id: 4, median: 0.0 }
  - { id: 5, median: 19.99, p0: 1003.0, p100: 1003.0 }
  - { id: 6, median: -19.99 }
past:
  - { id: 1, at: -2d, p0: 0.0, p50: 3.0, p100: 127.0 }

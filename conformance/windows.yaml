# The start of a window moves in hops. For 10 days the hop is one day, so the window begins at a midnight.
fields: [{ name: cents, type: int64 }, { name: kind, type: string }, { name: paid, type: bool }]
view:
  features:
    - { name: events, aggregate: count, window: 10d }
    - { name: events_20d, aggregate: count, window: 20d }
    - { name: priced, aggregate: count, of: cents, window: 10d }
    - { name: sales, aggregate: count, window: 10d, where: { kind: [sale, "gift's"], paid: true } }
    - { name: total, aggregate: sum, of: cents, window: 10d }
    - { name: mean, aggregate: avg, of: cents, window: 10d }
    - { name: lowest, aggregate: min, of: cents, window: 10d }
    - { name: highest, aggregate: max, of: cents, window: 10d, default: -1 }
    - { name: per_sale, ratio: [total, sales], default: 0.5 }
    - { name: peak, ratio: [highest, mean] }
input:
  - { id: 1, at: -10d-1us, cents: 1000 }
  - { id: 1, at: -10d, cents: 10, kind: sale, paid: true }
  - { id: 1, at: -1d, cents: -2, kind: sale, paid: false }
  - { id: 1, at: -2d, cents: null, kind: "gift's", paid: true }
  # A sum saturates, but an average is computed from the exact sum.
  - { id: 2, at: -1d, cents: 9223372036854775807 }
  - { id: 2, at: -1d, cents: 9223372036854775807 }
served:
  - { id: 1, events: 3, events_20d: 4, priced: 2, sales: 2, total: 8, mean: 4.0 }
  - { id: 1, lowest: -2, highest: 10, per_sale: 4.0, peak: 2.5 }
  - { id: 2, events: 2, total: 9223372036854775807, mean: 9223372036854775808.0, per_sale: 0.5 }
  # A key without events has empty windows, but a null key has no windows at all.
  - { id: 3, events: 0, total: 0, mean: null, lowest: null, highest: -1, peak: null }
  - { id: null, events: null, total: null, highest: -1, per_sale: 0.5 }
past:
  # An example does not see an event of its own time.
  - { id: 1, at: -1d, events: 3, lowest: 10 }
  - { id: 1, at: -1d+1us, events: 4, lowest: -2 }
  - { id: 1, at: -1us, total: 1008, highest: 1000 }
  - { id: 1, at: -0d, total: 8, highest: 10 }

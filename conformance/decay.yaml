# With `half_life`, an event's weight halves in each half-life, until the event leaves the window.
# Most such values change with each microsecond, so `test_random_aggregates.py` checks their lookups.
fields: [{ name: cents, type: int64 }, { name: paid, type: bool }, { name: mass, type: float64 }]
view:
  features:
    - { name: events, aggregate: count, window: 10d, half_life: 1d }
    - { name: priced, aggregate: count, of: cents, window: 10d, half_life: 1d }
    - { name: total, aggregate: sum, of: cents, window: 10d, half_life: 1d }
    - { name: mean, aggregate: avg, of: cents, window: 10d, half_life: 1d }
    - { name: payments, aggregate: sum, of: paid, window: 10d, half_life: 1d }
    - { name: masses, aggregate: sum, of: mass, window: 10d, half_life: 1d }
input:
  - { id: 1, at: -1d, cents: 10, paid: false }
  - { id: 1, at: -2d, cents: 40, paid: true }
  - { id: 1, at: -3d, cents: null, paid: true }
  - { id: 2, at: -11d, cents: 1024, mass: 1.0e+140 }
  # A value of this size could overflow, so the sum is null while the value is in the window.
  - { id: 3, at: -5d+7us, cents: 4, mass: 1.0e+140 }
  - { id: 4, at: -1d, cents: 6 }
  - { id: 4, at: -1d, cents: -6 }
served:
  - { id: 2, events: 0.0, total: 0.0, mean: null, masses: 0.0 }
  - { id: 3, mean: 4.0, masses: null }
  - { id: 4, total: 0.0, mean: 0.0 }
  - { id: 5, events: 0.0, total: 0.0, mean: null }
past:
  - { id: 1, at: -0d, events: 0.875, priced: 0.75, total: 15.0, mean: 20.0, payments: 0.375 }
  - { id: 1, at: -1d, events: 0.75, total: 20.0, mean: 40.0 }
  - { id: 2, at: -1d, total: 1.0, mean: 1024.0, masses: null }

# A sum of floats has the same bits in every order. docs/internals/streams.md says how it is computed.
fields: [{ name: amount, type: float64 }, { name: weight, type: float32 }]
view:
  features:
    - { name: events, aggregate: count, window: 10d }
    - { name: net, aggregate: sum, of: amount, window: 10d }
    - { name: per_net, ratio: [events, net], default: -1.0 }
    - { name: mean_weight, aggregate: avg, of: weight, window: 10d }
input:
  # Added one after the other, these would leave 2.8e-17.
  - { id: 1, at: -4d, amount: 0.1 }
  - { id: 1, at: -3d, amount: 0.2 }
  - { id: 1, at: -2d, amount: -0.1 }
  - { id: 1, at: -1d, amount: -0.2 }
  # Added one after the other, these would lose the small value.
  - { id: 2, at: -3d, amount: 1.0e+17 }
  - { id: 2, at: -2d, amount: 1.25 }
  - { id: 2, at: -1d, amount: -1.0e+17 }
  # This sum, too, drops the digits below the two highest bins.
  - { id: 3, at: -3d, amount: 1.25 }
  - { id: 3, at: -2d, amount: 1.0e+20 }
  - { id: 3, at: -1d, amount: -1.0e+20 }
  - { id: 4, at: -1d, amount: -1.0e-20, weight: 0.1 }
served:
  - { id: 1, net: 0.0, per_net: -1.0 }
  - { id: 2, net: 1.25, per_net: 2.4 }
  - { id: 3, net: 1.0 }
  - { id: 4, net: -1.0e-20, mean_weight: 0.10000000149011612 }
  - { id: 5, net: 0.0, mean_weight: null }
past:
  - { id: 1, at: -2d, net: 0.30000000000000004 }
  - { id: 3, at: -2d, net: 1.25 }

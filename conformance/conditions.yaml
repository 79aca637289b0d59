# `where` compares fields with values. As in SQL, a null field fails every comparison, even `!=`.
fields:
  - { name: age, type: int64 }
  - { name: share, type: float32 }
  - { name: kind, type: string }
  - { name: paid, type: bool }
view:
  features:
    - { name: from_30, aggregate: count, window: 10d, where: { age: { ">=": 30, "<": 60 } } }
    - { name: over_30, aggregate: sum, of: age, window: 10d, where: { age: { ">": 30, "<=": 60 } } }
    - { name: others, aggregate: count, window: 10d, where: { kind: { "!=": [sale, "gift's"] } } }
    - { name: unnamed, aggregate: count, window: 10d, where: { kind: null } }
    - { name: named, aggregate: count, window: 10d, where: { kind: { "!=": null } } }
    - { name: unpaid, aggregate: count, window: 10d, where: { paid: { "!=": true } } }
    # A number is rounded to the type of its field, and both zeros are equal.
    - { name: small, aggregate: count, window: 10d, where: { share: { "<=": 0.1 } } }
    - { name: zeros, aggregate: count, window: 10d, where: { share: { "=": 0.0 } } }
    - { name: negative, aggregate: count, window: 10d, where: { share: { "<": 0.0 } } }
    # A boolean adds up as 0 or 1.
    - { name: payments, aggregate: sum, of: paid, window: 10d }
    - { name: paid_rate, aggregate: avg, of: paid, window: 10d }
input:
  - { id: 1, at: -5d, age: 29, share: -0.5, kind: sale, paid: true }
  - { id: 1, at: -4d, age: 30, share: -0.0, kind: "gift's", paid: true }
  - { id: 1, at: -3d, age: 59, share: 0.1, kind: loan, paid: true }
  - { id: 1, at: -2d, age: 60, share: 0.2, kind: "", paid: false }
  - { id: 1, at: -1d, age: null }
served:
  - { id: 1, from_30: 2, over_30: 119, others: 2, unnamed: 1, named: 4, unpaid: 1 }
  - { id: 1, small: 3, zeros: 1, negative: 1, payments: 3, paid_rate: 0.75 }
  - { id: 2, unnamed: 0, payments: 0, paid_rate: null }
past:
  - { id: 1, at: -3d, from_30: 1, others: 0, unnamed: 0, paid_rate: 1.0 }

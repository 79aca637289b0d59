# A window can be five years long. Beyond 366 days, its start moves in hops of 30 days.
view:
  events:
    fields: [{ name: cents, type: int64 }]
  features:
    - { name: year, aggregate: sum, of: cents, window: 366d }
    - { name: total, aggregate: sum, of: cents, window: 1827d }
    - { name: highest, aggregate: max, of: cents, window: 1827d }
    - { name: amounts, aggregate: count_distinct, of: cents, n: 10, window: 1827d }
input:
  - { id: 1, at: -1857d, cents: 1000 }
  - { id: 1, at: -1827d, cents: 100 }
  - { id: 1, at: -367d, cents: 10 }
  - { id: 1, at: -366d, cents: 1 }
served:
  - { id: 1, year: 1, total: 111, highest: 100, amounts: 3 }
past:
  - { id: 1, at: -1d, year: 11 }

# A list has the newest events first. Lists with the same `where`, `window` and `n` line up.
fields: [{ name: page, type: string }, { name: score, type: float64 }, { name: click, type: bool }]
view:
  features:
    - { name: events, aggregate: count, window: 10d }
    - { name: pages, aggregate: last_n, of: page, n: 3, window: 10d, where: { click: true } }
    - { name: scores, aggregate: last_n, of: score, n: 3, window: 10d, where: { click: true } }
input:
  - { id: 1, at: -5d, page: old, score: 0.0, click: true }
  # Events of equal times are ordered by their values, the largest first.
  - { id: 1, at: -2d, page: b, score: 1.0, click: true }
  - { id: 1, at: -2d, page: a, score: 2.0, click: true }
  - { id: 1, at: -3d, page: late, score: 3.0, click: true }
  # An event that lacks one of the fields is in neither list.
  - { id: 1, at: -1d, page: c, score: null, click: true }
  # A list would refuse these values. No list reads them, so both events count.
  - { id: 2, at: -1d, page: a, score: .nan, click: false }
  - { id: 2, at: -1d, page: /a/path/that/is/longer/than/the/sixty-four/bytes/that/a/list/keeps, click: true }
served:
  - { id: 1, pages: [b, a, late], scores: [1.0, 2.0, 3.0] }
  - { id: 2, events: 2, pages: [], scores: [] }
past:
  - { id: 1, at: -2d, pages: [late, old] }

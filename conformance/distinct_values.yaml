# `count_distinct` is exact up to `n`. `last_distinct` lists each value at the place of its newest event.
fields: [{ name: card, type: string }, { name: score, type: float64 }, { name: agent, type: string }]
view:
  features:
    - { name: cards, aggregate: count_distinct, of: card, n: 10, window: 10d }
    - { name: cards_20d, aggregate: count_distinct, of: card, n: 10, window: 20d }
    - { name: capped, aggregate: count_distinct, of: card, n: 2, window: 10d }
    - { name: last_cards, aggregate: last_distinct, of: card, n: 3, window: 10d }
    - { name: scores, aggregate: count_distinct, of: score, n: 10, window: 10d }
    - { name: last_scores, aggregate: last_distinct, of: score, n: 3, window: 10d }
    - { name: agents, aggregate: count_distinct, of: agent, n: 10, window: 10d }
    - { name: events, aggregate: count, window: 10d }
    - { name: per_card, ratio: [events, cards] }
input:
  - { id: 1, at: -11d, card: old }
  - { id: 1, at: -12d, card: a }
  - { id: 1, at: -1d, card: a }
  # A late event does not move its value back.
  - { id: 1, at: -6d, card: a }
  # Values of equal times are ordered from the largest one.
  - { id: 1, at: -3d, card: b }
  - { id: 1, at: -3d, card: c }
  # The empty string is a value, but null is none.
  - { id: 1, at: -4d, card: "" }
  - { id: 1, at: -2d, card: null }
  # Both zeros are one value. Unlike a list, a count takes strings of any length.
  - { id: 2, at: -3d, score: 0.0, agent: a/string/that/is/longer/than/the/sixty-four/bytes/that/a/list/keeps/1 }
  - { id: 2, at: -2d, score: -1.5, agent: a/string/that/is/longer/than/the/sixty-four/bytes/that/a/list/keeps/2 }
  - { id: 2, at: -1d, score: -0.0, agent: a/string/that/is/longer/than/the/sixty-four/bytes/that/a/list/keeps/1 }
served:
  - { id: 1, cards: 4, cards_20d: 5, capped: 2, last_cards: [a, c, b], per_card: 1.5 }
  - { id: 2, scores: 2, last_scores: [0.0, -1.5], agents: 2 }
  - { id: 3, cards: 0, last_cards: [], per_card: null }
  - { id: null, cards: null, last_cards: null }
past:
  - { id: 1, at: -6d, cards: 2, last_cards: [old, a] }
  - { id: 1, at: -6d+1us, cards: 2, last_cards: [a, old] }
  - { id: 1, at: -1d, cards: 5, last_cards: [c, b, ""] }

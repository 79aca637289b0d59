# The functions of lists, vectors and times.
view:
  features:
    - { name: seen, type: "list<int64>" }
    - { name: prices, type: "list<float64>" }
    - { name: taste, type: "vector<float32, 3>" }
    - { name: topic, type: "vector<int8, 3>" }
    - { name: opened, type: timestamp }
    - { name: closed, type: timestamp }
computed:
  - { name: size, expression: "length(case:prices)" }
  - { name: newest, expression: "element(case:prices, -1)" }
  - { name: repeats, expression: "count_of(case:seen, id)" }
  - { name: place, expression: "position(case:seen, id)" }
  - { name: is_new, expression: "id not in case:seen" }
  - { name: price, expression: "value_at(case:seen, case:prices, id)" }
  - { name: common, expression: "overlap(case:prices, case:prices)" }
  - { name: typical, expression: "median(case:prices)" }
  - { name: product, expression: "dot(case:taste, case:topic)" }
  - { name: similarity, expression: "cosine(case:taste, case:topic)" }
  - { name: duration, expression: "seconds(case:opened, case:closed)" }
  - { name: day, expression: "weekday(case:opened)" }
input:
  - { id: 1, at: -1d, seen: [7, 1, 1], prices: [4.0, 1.0, 2.0, 4.0] }
  - { id: 2, at: -1d, seen: [], prices: [] }
  - { id: 3, at: -1d, seen: [3], prices: [.nan, 0.0, -0.0, 5.0, .inf] }
  - { id: 4, at: -1d, taste: [3.0, 4.0, 0.0], topic: [2, 0, 0] }
  - { id: 5, at: -1d, taste: [3.0, 4.0, 0.0], topic: [0, 0, 0] }
  - { id: 6, at: -1d, taste: [1.0e+30, 1.0, -1.0e+30], topic: [1, 1, 1] }
  - { id: 7, at: -1d, opened: 1969-12-31 23:59:59.5Z, closed: 1970-01-01 00:01:00Z }
served:
  - { id: 1, size: 4, newest: 4.0, repeats: 2, place: 1, price: 1.0, common: 3, typical: 3.0 }
  - { id: 2, size: 0, newest: null, repeats: 0, place: null, is_new: true, typical: null }
  # An element that is not finite keeps its place, but is null. Both zeros are one value.
  - { id: 3, size: 5, newest: null, is_new: false, price: null, common: 2, typical: 0.0 }
  - { id: 4, product: 6.0, similarity: 0.6, size: null, repeats: null, is_new: null }
  - { id: 5, product: 0.0, similarity: null }
  # The products are added in their order, so the 1 is lost.
  - { id: 6, product: 0.0 }
  # The last day of 1969 was a Wednesday.
  - { id: 7, duration: 60.5, day: 2, product: null }
past:
  - { id: 1, at: -1d, size: null }
  - { id: 1, at: -1d+1us, size: 4 }

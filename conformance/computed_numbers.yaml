# Arithmetic uses float64, and whatever is not a finite number is null.
view:
  features:
    - { name: a, type: float64 }
    - { name: b, type: int64, default: 4 }
computed:
  - { name: ratio, expression: "case:a / case:b", default: -1.0 }
  - { name: scaled, expression: "ratio * id" }
  - { name: whole, expression: "floor(-case:a)" }
  - { name: root, expression: "sqrt(case:a)" }
  - { name: logarithm, expression: "ln(case:a)" }
  - { name: power, expression: "pow(case:a, case:b)" }
  - { name: smaller, expression: "least(case:a, case:b)" }
  - { name: is_exact, expression: "case:b = 9007199254740992" }
  - { name: is_near, expression: "case:b = 9007199254740992.0" }
  - { name: both, expression: "case:a > 0 and case:b > 0" }
  - { name: label, expression: "if(case:a > 0, 'it''s {up}', 'down')" }
  - { name: day_hour, expression: "hour(now())" }
input:
  - { id: 1, at: -3d, a: 2.0, b: 3 }
  - { id: 1, at: -1d, a: 2.25, b: 2 }
  - { id: 2, at: -1d, a: 0.0, b: 0 }
  - { id: 3, at: -1d, a: .inf, b: -1 }
  - { id: 4, at: -1d, a: -2.0, b: 9007199254740993 }
  - { id: 5, at: -1d, a: 1.0 }
served:
  - { id: 1, ratio: 1.125, whole: -3.0, root: 1.5, power: 5.0625, smaller: 2.0, label: "it's {up}" }
  # A later expression sees the default of an earlier one, and a zero has no sign.
  - { id: 2, ratio: -1.0, scaled: -2.0, whole: 0.0, logarithm: null, power: 1.0 }
  # Infinity is null. `null and false` is false, and a null condition takes the second branch.
  - { id: 3, power: null, smaller: null, both: false, label: down }
  # Integers compare exactly with integers, but are rounded beside a float.
  - { id: 4, root: null, power: null, is_exact: false, is_near: true }
  # An input has its own default.
  - { id: 5, ratio: 0.25, scaled: 1.25, logarithm: 0.0, both: true }
  - { id: null, ratio: -1.0, scaled: null, both: null }
past:
  # The logarithm is rounded to float32, and `now()` is the time of the example.
  - { id: 1, at: -1d-1us, power: 8.0, logarithm: 0.6931471824645996, day_hour: 23 }
  - { id: 1, at: -1d+1us, power: 5.0625, day_hour: 0 }

project: flink_types_json
entities:
- name: id
  keys:
  - {name: id, type: int64}
sources:
- {name: flink_types_json, topic: flink-types-json, brokers: lab, time_zone: UTC}
views:
- name: features
  entity: id
  from: {source: flink_types_json}
  features:
  - {name: ts3, type: timestamp}
  - {name: big, type: float64}
  - {name: tiny, type: float64}
  - {name: nan, type: float64}
  - {name: inf, type: float32}
  - {name: f, type: float32}
  - {name: raw_, type: bytes}
  - {name: nothing, type: string}
  - {name: d, type: timestamp}
  - {name: arr, type: 'vector<float32, 2>'}
  - {name: flag, type: bool}

project: spark_avro_nulls
entities:
- name: user_id
  keys:
  - {name: user_id, type: string}
sources:
- {name: spark_avro_nulls, topic: spark-avro-nulls, brokers: lab, schema: value.avsc}
views:
- name: features
  entity: user_id
  from: {source: spark_avro_nulls}
  features:
  - {name: orders, type: int64}
  - {name: coupon, type: string}
  - {name: risk, type: float64}

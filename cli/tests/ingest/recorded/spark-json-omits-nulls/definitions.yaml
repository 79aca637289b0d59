project: spark_json_omits_nulls
entities:
  - { name: user, keys: [{ name: user_id, type: string }] }
sources:
  - { name: spark_json_omits_nulls, topic: spark-json-omits-nulls, brokers: lab }
views:
  - name: features
    entity: user
    from: { source: spark_json_omits_nulls, missing: null }
    features:
      - { name: orders, type: int64 }
      - { name: coupon, type: string }
      - { name: risk, type: float64 }

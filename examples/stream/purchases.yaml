# yaml-language-server: $schema=../../docs/reference/definitions.schema.json

# A Kafka topic that feeds a view. `atoll demo` has this topic in its own process. To read one of yours, add
# `brokers`, as docs/how-to/read-kafka-topics.md explains.
project: shop
sources:
  - name: purchases
    topic: shop.purchases
    region: eu

views:
  - name: last_purchase
    entity: customer
    ttl: 30d
    description: What the customer bought last
    from:
      source: purchases
      event_time: { field: time, unit: us }
      keys: { customer_id: customer.id }
      features: { country: customer.country }
    features:
      - { name: item, type: string }
      - { name: quantity, type: int64 }
      - { name: country, type: string }

# Features from real projects. A name such as `f06_z_score` begins with the feature's number in the list
# of test_real_features.py. Features without a number are inputs of others.
entities:
  - { name: customer, keys: [{ name: customer_id, type: int64 }] }
  - { name: item, keys: [{ name: item_id, type: string }] }
  - { name: invoice, keys: [{ name: invoice_no, type: string }] }
  - { name: terminal, keys: [{ name: terminal_id, type: int64 }] }
  - { name: address, keys: [{ name: address, type: string }] }
  - { name: department, keys: [{ name: department, type: string }] }
  - { name: cell, keys: [{ name: cell, type: string }] }
  - { name: client, keys: [{ name: client_key, type: string }] }
  - name: item_country
    keys: [{ name: item_id, type: string }, { name: country, type: string }]
    part_of: item
  - name: invoice_item
    keys: [{ name: invoice_no, type: string }, { name: item_id, type: string }]
    part_of: invoice
  - name: customer_item
    keys: [{ name: customer_id, type: int64 }, { name: item_id, type: string }]
    part_of: customer
  - name: customer_terminal
    keys: [{ name: customer_id, type: int64 }, { name: terminal_id, type: int64 }]
    part_of: customer
  - name: customer_department
    keys: [{ name: customer_id, type: int64 }, { name: department, type: string }]
    part_of: customer

streams:
  - name: lines
    history: 5y
    fields:
      - { name: invoice_no, type: string }
      - { name: customer_id, type: int64 }
      - { name: item_id, type: string }
      - { name: quantity, type: int64 }
      - { name: price, type: float64 }
      - { name: memo, type: string }
      - { name: category, type: string }
      - { name: clicked, type: bool }
      - { name: terminal_id, type: int64 }
      - { name: address, type: string }
      - { name: latitude, type: float64 }
      - { name: longitude, type: float64 }
      - { name: card, type: string }
      - { name: card_age, type: int64 }
      - { name: day_number, type: int64 }

      - { name: department, lookup: "catalog:department" }
      - { name: list_price, lookup: "catalog:list_price" }
      - { name: country, lookup: "profile:country" }
      - { name: age, lookup: "profile:age" }
      - { name: employer, lookup: "profile:employer" }
      # These four read views of this same stream.
      - { name: previous_latitude, lookup: "previous:latitude" }
      - { name: previous_longitude, lookup: "previous:longitude" }
      - { name: buyer_spending, lookup: "previous:spending_90d" }
      - { name: failed_users, lookup: "by_address:failed_users" }

      - { name: value, expression: "quantity * price" }
      - { name: failed, expression: "starts_with(invoice_no, 'C')" }
      - { name: on_weekend, expression: "weekday(event_time) >= 5" }
      - { name: names_bag, expression: "contains(lower(memo), 'bag')" }
      - { name: names_employer, expression: "contains(lower(memo), lower(employer))" }
      - { name: cents, expression: "int(100 * (price - floor(price)) + 0.5)" }
      - { name: cell, expression: "concat(int(floor(latitude)), '/', int(floor(longitude)))" }
      - name: client_key
        expression: "concat(substring(card, 0, 2), '/', address, '/', int(day_number - card_age))"
      - name: distance
        expression: "distance_km(previous_latitude, previous_longitude, latitude, longitude)"

  # A payment names only its invoice.
  - name: payments
    history: 2y
    fields:
      - { name: invoice_no, type: string }
      - { name: failed, type: bool }
      - { name: customer_id, lookup: "invoices:buyer" }

views:
  - name: catalog
    entity: item
    history: 2y
    features:
      - { name: title, type: string }
      - { name: department, type: string }
      - { name: list_price, type: float64 }
  - name: profile
    entity: customer
    history: 2y
    features:
      - { name: country, type: string }
      - { name: age, type: int64 }
      - { name: employer, type: string }
      - { name: rate, type: float64 }
      - { name: card_expires_at, type: timestamp }
  - name: invoices
    entity: invoice
    history: 2y
    features:
      - { name: buyer, type: int64 }

  # A view can store 32 KiB for each key, so the customer's features need several views.
  - name: totals
    entity: customer
    stream: lines
    features:
      - { name: f01_sum_3d, aggregate: sum, of: value, window: 3d }
      - { name: f01_sum_14d, aggregate: sum, of: value, window: 14d }
      - { name: f01_sum_30d, aggregate: sum, of: value, window: 30d }
      - { name: f01_count_3d, aggregate: count, window: 3d }
      - { name: f01_count_14d, aggregate: count, window: 14d }
      - { name: f01_count_30d, aggregate: count, window: 30d }
      - { name: f01_mean_3d, aggregate: avg, of: value, window: 3d }
      - { name: f01_mean_14d, aggregate: avg, of: value, window: 14d }
      - { name: f01_mean_30d, aggregate: avg, of: value, window: 30d }
      - { name: f10_sum_1h, aggregate: sum, of: value, window: 1h }
      - { name: stddev_30d, aggregate: stddev, of: value, window: 30d }
      - { name: sum_60d, aggregate: sum, of: value, window: 60d }
      - { name: first_seen, aggregate: min, of: event_time, window: 5y }
  - name: habits
    entity: customer
    stream: lines
    features:
      - { name: f11_on_weekends, aggregate: count, window: 30d, where: { on_weekend: true } }
      - { name: f17_failed_10m, aggregate: count, window: 10m, where: { failed: true } }
      - { name: f17_failed_30m, aggregate: count, window: 30m, where: { failed: true } }
      - { name: f17_failed_60m, aggregate: count, window: 60m, where: { failed: true } }
      - { name: f19_bags, aggregate: sum, of: value, window: 90d, where: { names_bag: true } }
      - { name: f20_income, aggregate: sum, of: value, window: 90d, where: { names_employer: true } }
      - { name: f24_cancelled_share, aggregate: avg, of: failed, window: 5y }
      - { name: f29_mean_distance, aggregate: avg, of: distance, window: 90d }
      - { name: f60_most_failed_users, aggregate: max, of: failed_users, window: 30d }
  - name: cards
    entity: customer
    stream: lines
    features:
      - { name: f27_count_10m, aggregate: count, window: 10m }
      - { name: f27_count_1h, aggregate: count, window: 1h }
      - { name: f27_count_7d, aggregate: count, window: 7d }
      - { name: f27_sum_10m, aggregate: sum, of: value, window: 10m }
      - { name: f27_sum_1h, aggregate: sum, of: value, window: 1h }
      - { name: f27_sum_7d, aggregate: sum, of: value, window: 7d }
      - { name: f36_count_1d, aggregate: count, window: 1d }
      - { name: f36_count_7d, aggregate: count, window: 7d }
      - { name: f36_count_30d, aggregate: count, window: 30d }
      - { name: f36_mean_1d, aggregate: avg, of: value, window: 1d }
      - { name: f36_mean_7d, aggregate: avg, of: value, window: 7d }
      - { name: f36_mean_30d, aggregate: avg, of: value, window: 30d }
  - name: days
    entity: customer
    stream: lines
    features:
      - { name: sum_1d, aggregate: sum, of: value, window: 1d }
      - { name: sum_2d, aggregate: sum, of: value, window: 2d }
      - { name: sum_3d, aggregate: sum, of: value, window: 3d }
      - { name: sum_4d, aggregate: sum, of: value, window: 4d }
      - { name: sum_5d, aggregate: sum, of: value, window: 5d }
      - { name: sum_6d, aggregate: sum, of: value, window: 6d }
      - { name: sum_7d, aggregate: sum, of: value, window: 7d }
  - name: previous
    entity: customer
    stream: lines
    features:
      - { name: latitude, aggregate: last, of: latitude, window: 5y }
      - { name: longitude, aggregate: last, of: longitude, window: 5y }
      - { name: time, aggregate: max, of: event_time, window: 5y }
      - { name: spending_90d, aggregate: sum, of: value, window: 90d }
  # Lists with the same window and length would line up, and skip an event if either field is null.
  - name: recent
    entity: customer
    stream: lines
    features:
      - { name: f02_prices, aggregate: last_n, of: price, n: 10, window: 5y }
      - { name: list_prices, aggregate: last_n, of: list_price, n: 5, window: 90d }
      - { name: items, aggregate: last_n, of: item_id, n: 10, window: 90d }
      - { name: values, aggregate: last_n, of: value, n: 10, window: 90d }
      - { name: quantities, aggregate: last_n, of: quantity, n: 100, window: 90d }
  - name: categories
    entity: customer
    stream: lines
    features:
      - { name: names, aggregate: last_n, of: category, n: 256, window: 1y }
  - name: departments
    entity: customer
    stream: lines
    features:
      - { name: names, aggregate: last_n, of: department, n: 256, window: 1y }
  - name: paid
    entity: customer
    stream: payments
    features:
      - { name: f25_failed_payments, aggregate: count, window: 30d, where: { failed: true } }
  - name: by_item
    entity: item
    stream: lines
    features:
      - { name: f52_buyer_spending, aggregate: avg, of: buyer_spending, window: 90d }
      - { name: buyer_age, aggregate: avg, of: age, window: 90d }
      - { name: count_358d, aggregate: count, window: 358d }
      - { name: count_365d, aggregate: count, window: 365d }
  - name: by_terminal
    entity: terminal
    stream: lines
    features:
      - { name: f56_orders_20m, aggregate: count_distinct, of: invoice_no, n: 100, window: 20m }
      - { name: count_7d, aggregate: count, window: 7d }
      - { name: count_14d, aggregate: count, window: 14d }
      - { name: count_37d, aggregate: count, window: 37d }
      - { name: failed_7d, aggregate: sum, of: failed, window: 7d }
      - { name: failed_14d, aggregate: sum, of: failed, window: 14d }
      - { name: failed_37d, aggregate: sum, of: failed, window: 37d }
  - name: by_address
    entity: address
    stream: lines
    features:
      - { name: f32_clicks_1h, aggregate: count, window: 1h, where: { clicked: true } }
      - { name: failed_users, aggregate: count_distinct, of: customer_id, n: 100, window: 30d, where: { failed: true } }
  - name: by_department
    entity: department
    stream: lines
    features:
      - { name: shown, aggregate: count, window: 30d }
      - { name: clicks, aggregate: count, window: 30d, where: { clicked: true } }
      - { name: f53_click_rate, ratio: [clicks, shown] }
  - name: by_cell
    entity: cell
    stream: lines
    features:
      - { name: f26_lines_in_area, aggregate: count, window: 7d }
  - name: by_client
    entity: client
    stream: lines
    features:
      - { name: f38_mean_value, aggregate: avg, of: value, window: 90d }
      - { name: f39_distinct_cents, aggregate: count_distinct, of: cents, n: 100, window: 90d }
  - name: by_item_country
    entity: item_country
    stream: lines
    features:
      - { name: f03_click_rate, aggregate: avg, of: clicked, window: 90d }
  - name: by_invoice_item
    entity: invoice_item
    stream: lines
    features:
      - { name: time, aggregate: max, of: event_time, window: 1d }
  - name: by_customer_item
    entity: customer_item
    stream: lines
    features:
      - { name: f43_weighted_purchases, aggregate: count, window: 90d, half_life: 14d }
  - name: by_customer_terminal
    entity: customer_terminal
    stream: lines
    features:
      - { name: f57_pair_count, aggregate: count, window: 90d }
  - name: by_customer_department
    entity: customer_department
    stream: lines
    features:
      - { name: f45_purchases, aggregate: count, window: 90d }

services:
  - name: everything
    features:
      - totals:*
      - habits:*
      - cards:*
      - paid:*
      - recent:f02_prices
      - by_item:*
      - by_terminal:*
      - by_address:*
      - by_customer_item:*
      - by_customer_terminal:*
      - { features: "by_item_country:*", as: platform, keys: { country: "profile:country" } }
      - { features: "by_department:*", as: genre, keys: { department: "catalog:department" } }
      - { features: "by_customer_department:*", as: affinity, keys: { department: "catalog:department" } }
      - { features: "by_cell:*", as: area, keys: { cell: "computed:own_cell" } }
      - { features: "by_client:*", as: client, keys: { client_key: "computed:own_client" } }
    request:
      - { name: value, type: float64 }
      - { name: latitude, type: float64 }
      - { name: longitude, type: float64 }
      - { name: card, type: string }
      - { name: card_age, type: int64 }
      - { name: day_number, type: int64 }
      - { name: query, type: string }
    inputs:
      - catalog:*
      - profile:*
      - days:*
      - previous:*
      - recent:list_prices
      - recent:items
      - recent:values
      - recent:quantities
      - categories:names
      - departments:names
      - by_invoice_item:time
    computed:
      - name: own_cell
        expression: "concat(int(floor(request:latitude)), '/', int(floor(request:longitude)))"
      - name: own_client
        expression: "concat(substring(card, 0, 2), '/', address, '/', int(day_number - card_age))"
      - { name: f04_mean_list_price, expression: "mean(recent:list_prices)" }
      - { name: f06_z_score, expression: "(value - totals:f01_mean_30d) / totals:stddev_30d" }
      - name: f07_distance
        expression: "distance_km(previous:latitude, previous:longitude, request:latitude, request:longitude)"
      - { name: f08_was_viewed, expression: "item_id in recent:items" }
      - { name: f09_day_1, expression: "days:sum_1d" }
      - { name: f09_day_2, expression: "days:sum_2d - days:sum_1d" }
      - { name: f09_day_3, expression: "days:sum_3d - days:sum_2d" }
      - { name: f09_day_4, expression: "days:sum_4d - days:sum_3d" }
      - { name: f09_day_5, expression: "days:sum_5d - days:sum_4d" }
      - { name: f09_day_6, expression: "days:sum_6d - days:sum_5d" }
      - { name: f09_day_7, expression: "days:sum_7d - days:sum_6d" }
      - name: f14_issuer
        expression: "if(starts_with(card, '4'), 'visa', if(starts_with(card, '5'), 'mastercard', 'other'))"
      - name: f15_shared_words
        expression: "overlap(split(lower(query), ' '), split(lower(catalog:title), ' '))"
      - name: f18_spending_change
        expression: "totals:f01_sum_30d - (totals:sum_60d - totals:f01_sum_30d)"
      - { name: f22_first_category, expression: "frequent(categories:names, 0)" }
      - { name: f22_second_category, expression: "frequent(categories:names, 1)" }
      - { name: f28_days_to_expiry, expression: "seconds(now(), profile:card_expires_at) / 86400" }
      - { name: f30_month_sine, expression: "sin(6.283185307179586 * month(now()) / 12)" }
      - { name: f30_month_cosine, expression: "cos(6.283185307179586 * month(now()) / 12)" }
      - { name: f31_rate_plus_value, expression: "profile:rate + value" }
      - { name: f33_first_quantity, expression: "frequent(recent:quantities, 0)" }
      - { name: f33_second_quantity, expression: "frequent(recent:quantities, 1)" }
      - { name: f33_third_quantity, expression: "frequent(recent:quantities, 2)" }
      - { name: f34_mean_of_ten, expression: "mean(recent:values)" }
      - { name: f35_is_weekend, expression: "weekday(now(), 'Europe/London') >= 5" }
      - { name: f35_is_night, expression: "hour(now(), 'Europe/London') <= 6" }
      - name: f37_fraud_rate_7d
        expression: >-
          (by_terminal:failed_14d - by_terminal:failed_7d) / (by_terminal:count_14d - by_terminal:count_7d)
      - name: f37_fraud_rate_30d
        expression: >-
          (by_terminal:failed_37d - by_terminal:failed_7d) / (by_terminal:count_37d - by_terminal:count_7d)
      - { name: f40_seconds_since_click, expression: "seconds(previous:time, now())" }
      - { name: f44_week_last_year, expression: "by_item:count_365d - by_item:count_358d" }
      - { name: f46_age_difference, expression: "profile:age - by_item:buyer_age" }
      - { name: f47_seconds_since_candidate, expression: "seconds(by_invoice_item:time, now())" }
      - { name: f50_favorite_department, expression: "frequent(departments:names, 0)" }
      - { name: f55_seconds_since_first_seen, expression: "seconds(totals:first_seen, now())" }

SELECT epoch_us(min(c.event_time)) AS first_read,
  epoch_us(max(c.event_time)) AS last_read, count(*) AS events,
  epoch_us(min(CASE WHEN _load IS NULL THEN c._known_time END)) AS first_arrival,
  epoch_us(min(CASE WHEN c."amount" IS NOT NULL THEN c.event_time END)) AS first_value0,
  count(c."amount") AS values0,
  epoch_us(min(CASE WHEN c."item" IS NOT NULL THEN c.event_time END)) AS first_value1,
  count(c."item") AS values1,
  epoch_us(min(CASE WHEN c."price" IS NOT NULL THEN c.event_time END)) AS first_value2,
  count(c."price") AS values2,
  min(nullif(abs(CAST(c."price" AS DOUBLE)), 0)) AS smallest0,
  max(nullif(abs(CAST(c."price" AS DOUBLE)), 0)) AS largest0,
  min(CAST(c."price" AS DOUBLE)) < 0 AS is_signed0
FROM changes AS c WHERE NOT _erased;

WITH
-- The examples, each with the generation of view view@1 that was served at its time.
dated_examples AS (
  SELECT *, 0 AS _served_generation FROM examples),
-- Each key gets a number. After a replacement of the view, it counts as another key.
example_keys AS MATERIALIZED (
  SELECT _k0, _served_generation, min(_row) AS _key, min(_time) AS _earliest, max(_time) AS _latest
  FROM dated_examples GROUP BY _k0, _served_generation),
-- The examples with that number, which is null if a join key is null.
keyed_examples AS (
  SELECT _row, _time, _key FROM dated_examples LEFT JOIN example_keys USING (_k0, _served_generation)),
-- Each event of the stream once.
unique_events AS (
  SELECT c.event_time, c._known_time, c._origin, c._load, c._load_part,
    c."action", c."amount", c."item", c."price", c."user_id"
  FROM changes AS c WHERE NOT c._erased AND NOT c._is_copy),
-- The load whose events count in each period, or -1 for the live events.
supplies AS (
  SELECT * FROM (VALUES
    (0, 1700000500000000, -1, 0, 4611686018427387904, 4611686018427387904, 4611686018427387904),
    (1700000500000000, 1700000650000000, 4611686018427387904, 0, 1700002000000000, 4611686018427387904, 4611686018427387904),
    (1700000650000000, 4611686018427387904, -1, 0, 4611686018427387904, 4611686018427387904, 4611686018427387904)
  ) AS given(_start, _end, _supplier, _known_after, _written_before, _first_revision, _last_revision)),
-- The erasures that may not have reached all files yet.
notices AS MATERIALIZED (
  SELECT * FROM erasures),
-- The time through which each key of entity user is erased.
erased0 AS (
  SELECT c."user_id", max(epoch_us(c.event_time)) AS _through
  FROM notices AS c WHERE _erased_entity = 'user' GROUP BY c."user_id"),
-- From each known time until the next one: when all followers had counted their earlier events.
slowest_stalls AS (
  SELECT origin, epoch_us(first_known_time) AS _since,
    epoch_us(lead(first_known_time) OVER so_far) AS _next,
    epoch_us(max(last_known_time) OVER so_far) AS _last,
    epoch_us(max(arrival_time) OVER so_far) AS _counted
  FROM stalls
  WHERE region = 1 AND stream_id = 0
  WINDOW so_far AS (PARTITION BY origin ORDER BY first_known_time)),
-- These periods once for each of their time slots.
stalled AS (
  SELECT origin, _since, least(_next, _last + 1) AS _until, _counted,
    unnest(generate_series((_since - (_since) % 10000000), least(_next, _last + 1), 10000000)) AS _slot
  FROM slowest_stalls WHERE _since < least(_next, _last + 1)),
-- The delays by shard. If it is unknown which keys a delay concerned, it counts for all of them.
shard_delays AS (
  SELECT origin, 0 AS _late_shard, first_known_time, arrival_time FROM delays
  WHERE region = 1 AND residency = 0),
-- From each known time until the next one: when the shard had delivered its earlier writes.
slowest_delays AS (
  SELECT origin, _late_shard, epoch_us(first_known_time) AS _since,
    epoch_us(lead(first_known_time) OVER so_far) AS _next,
    epoch_us(max(arrival_time) OVER so_far) AS _arrival
  FROM shard_delays
  WINDOW so_far AS (PARTITION BY origin, _late_shard ORDER BY first_known_time)),
-- These periods once for each of their hours.
late AS (
  SELECT origin, _late_shard, _since, least(_next, _arrival) AS _until, _arrival,
    unnest(generate_series((_since - (_since) % 3600000000), least(_next, _arrival), 3600000000)) AS _hour
  FROM slowest_delays WHERE _since < least(_next, _arrival)),
-- The events of the examples' keys that can be in a window, without their erased fields.
archived_events AS MATERIALIZED (
  SELECT _key, _earliest, _latest, c._load, c._known_time,
    greatest(CASE WHEN c._load IS NULL THEN CASE WHEN c._origin = 1 THEN greatest(epoch_us(c._known_time), stalled._counted) ELSE greatest(late._arrival, greatest(epoch_us(c._known_time), stalled._counted) + 1000000) END ELSE epoch_us(c.event_time) + _known_after END, epoch_us(c.event_time) + 1) AS _visible,
    c."event_time",
    c."action",
    c."amount",
    c."item",
    c."price"
  FROM unique_events AS c JOIN example_keys ON c."user_id" = _k0
  JOIN supplies ON _supplier = coalesce(c._load, -1) AND epoch_us(c._known_time) < _written_before
    AND epoch_us(c.event_time) >= _start AND epoch_us(c.event_time) < _end
  LEFT JOIN erased0 ON erased0."user_id" = c."user_id"
  LEFT JOIN stalled ON stalled.origin = c._origin
    AND stalled._slot = (epoch_us(c._known_time) - (epoch_us(c._known_time)) % 10000000)
    AND epoch_us(c._known_time) >= stalled._since AND epoch_us(c._known_time) < stalled._until
  LEFT JOIN late ON late.origin = c._origin AND late._late_shard = 0
    AND late._hour = (greatest(epoch_us(c._known_time), stalled._counted) - (greatest(epoch_us(c._known_time), stalled._counted)) % 3600000000)
    AND greatest(epoch_us(c._known_time), stalled._counted) >= late._since AND greatest(epoch_us(c._known_time), stalled._counted) < late._until
  WHERE epoch_us(c.event_time) >= _earliest - 660000000 AND least(epoch_us(c.event_time), epoch_us(c._known_time)) > coalesce(erased0._through, -1)),
-- Those that an example can see.
events AS (
  SELECT *, epoch_us(c.event_time) AS _at FROM archived_events AS c WHERE _visible <= _latest),
-- When events enter the windows and leave each one, clamped to the period of the key's examples.
stays AS MATERIALIZED (
  SELECT _key, greatest(_visible, _earliest) AS _entry,
    least(greatest((_at - (_at) % 10000000) + 135000000, greatest(_visible, _earliest)), _latest + 1) AS _exit_125s,
    least(greatest((_at - (_at) % 60000000) + 660000000, greatest(_visible, _earliest)), _latest + 1) AS _exit_10m,
    count(CASE WHEN c."action" IN ('view') THEN 1 END) AS _count0,
    sum(CASE WHEN c."price" IS NOT NULL THEN CAST(abs(CAST(c."price" AS DOUBLE)) >= 1e0 AS INT) ELSE 0 END) AS _sum1,
    sum(CASE WHEN c."price" IS NOT NULL THEN CAST(trunc(CASE WHEN TRUE THEN CAST(c."price" AS DOUBLE) / 1e0 END) AS BIGINT) ELSE 0 END) AS _sum2,
    sum(CASE WHEN c."price" IS NOT NULL THEN CAST(trunc(CASE WHEN abs(CAST(c."price" AS DOUBLE)) >= 1e0 THEN (CAST(c."price" AS DOUBLE) / 1e0 - CAST(trunc(CAST(c."price" AS DOUBLE) / 1e0) AS BIGINT)) * 4.611686018427388e+18 WHEN TRUE THEN CAST(c."price" AS DOUBLE) / 2.168404344971009e-19 END) AS BIGINT) ELSE 0 END) AS _sum3,
    sum(CASE WHEN c."price" IS NOT NULL THEN CAST(trunc(CASE WHEN abs(CAST(c."price" AS DOUBLE)) >= 1e0 THEN 0 WHEN TRUE THEN (CAST(c."price" AS DOUBLE) / 2.168404344971009e-19 - CAST(trunc(CAST(c."price" AS DOUBLE) / 2.168404344971009e-19) AS BIGINT)) * 4.611686018427388e+18 END) AS BIGINT) ELSE 0 END) AS _sum4,
    sum(CASE WHEN c."amount" IS NOT NULL THEN c."amount" ELSE 0 END) AS _sum5
  FROM events AS c GROUP BY ALL),
-- What each entry adds and each exit subtracts, and the examples.
timeline AS (
  SELECT _key, _entry AS _time, NULL AS _row,
    CASE WHEN _exit_125s > _entry THEN _count0 ELSE 0 END AS _count0_125s,
    CASE WHEN _exit_125s > _entry THEN _sum1 ELSE 0 END AS _sum1_125s,
    CASE WHEN _exit_125s > _entry THEN _sum2 ELSE 0 END AS _sum2_125s,
    CASE WHEN _exit_125s > _entry THEN _sum3 ELSE 0 END AS _sum3_125s,
    CASE WHEN _exit_125s > _entry THEN _sum4 ELSE 0 END AS _sum4_125s,
    CASE WHEN _exit_10m > _entry THEN _sum5 ELSE 0 END AS _sum5_10m
  FROM stays
  UNION ALL SELECT _key, _exit_125s, NULL, CAST(-sum(_count0) AS BIGINT), -sum(_sum1), -sum(_sum2), -sum(_sum3), -sum(_sum4), 0
  FROM stays WHERE _exit_125s > _entry GROUP BY _key, _exit_125s
  UNION ALL SELECT _key, _exit_10m, NULL, 0, 0, 0, 0, 0, -sum(_sum5)
  FROM stays WHERE _exit_10m > _entry GROUP BY _key, _exit_10m
  UNION ALL SELECT _key, _time, _row, 0, 0, 0, 0, 0, 0 FROM keyed_examples),
-- The entries and exits of a key add up to zero, so one running sum serves all keys.
running_sums AS (
  SELECT _row, _key, _time,
    _key < lag(_key) OVER () OR _key = lag(_key) OVER () AND _time < lag(_time) OVER () AS _is_unsorted,
    sum(_count0_125s) OVER so_far AS _count0_125s,
    sum(_sum1_125s) OVER so_far AS _sum1_125s,
    sum(_sum2_125s) OVER so_far AS _sum2_125s,
    sum(_sum3_125s) OVER so_far AS _sum3_125s,
    sum(_sum4_125s) OVER so_far AS _sum4_125s,
    sum(_sum5_10m) OVER so_far AS _sum5_10m
  FROM (SELECT * FROM timeline ORDER BY _key, _time, _row NULLS FIRST)
  WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)),
-- The sums of each example.
sums AS (
  SELECT * FROM running_sums WHERE CASE WHEN _is_unsorted THEN error('the timeline is not sorted') ELSE _row IS NOT NULL END),
-- The buckets that have examples. A bucket is named after the start of its window.
buckets_10m AS (
  SELECT DISTINCT _key, (_time - 600000000 - (_time - 600000000) % 60000000) AS _bucket,
    ((_time - 600000000 - (_time - 600000000) % 60000000) - ((_time - 600000000 - (_time - 600000000) % 60000000)) % 660000000) AS _block
  FROM keyed_examples),
-- Each event with the bucket in which it arrives, and the last one in which it counts.
arrivals_10m AS (
  SELECT _key, _visible, (_visible - 600000000 - (_visible - 600000000) % 60000000) AS _bucket, (_at - (_at) % 60000000) AS _last,
    CASE WHEN c."price" IS NOT NULL THEN c."price" END AS _min0
  FROM events AS c WHERE (_visible - 600000000 - (_visible - 600000000) % 60000000) <= _at),
-- The extremes of the events that count in the same buckets.
tiles_10m AS (
  SELECT _key, _bucket AS _first, _last, min(_min0) AS _min0
  FROM arrivals_10m WHERE _bucket < _last GROUP BY _key, _bucket, _last),
-- The extremes with which each bucket begins.
carried_10m AS (
  SELECT _key, _bucket, min(_min0) AS _min0
  FROM (SELECT *, unnest(generate_series((_first + 60000000 - (_first + 60000000) % 660000000), _last, 660000000)) AS _block FROM tiles_10m) AS spread
  JOIN buckets_10m USING (_key, _block)
  WHERE _bucket > _first AND _bucket <= _last GROUP BY _key, _bucket),
-- In each bucket: what is carried into it, the events that arrive, and the examples.
timeline_10m AS (
  SELECT _key, _bucket, _bucket AS _time, NULL AS _row, _min0 FROM carried_10m
  UNION ALL SELECT _key, _bucket, _visible, NULL, _min0
  FROM arrivals_10m SEMI JOIN buckets_10m USING (_key, _bucket)
  UNION ALL SELECT _key, (_time - 600000000 - (_time - 600000000) % 60000000), _time, _row, NULL FROM keyed_examples),
-- The extremes so far in each bucket.
extremes0 AS (
  SELECT _row,
    min(_min0) OVER so_far AS _min0
  FROM timeline_10m WINDOW so_far AS (
    PARTITION BY _key, _bucket ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)),
-- The events of the list, ranked from the newest one.
list1_events AS (
  SELECT _key, _visible, _at,
    c."item" AS _item0, c."amount" AS _item1,
    row_number() OVER (PARTITION BY _key ORDER BY _at DESC, c."item" DESC, c."amount" DESC, _visible) AS _rank
  FROM events AS c WHERE c."item" IS NOT NULL AND c."amount" IS NOT NULL AND length(hex(c."item")) <= 128),
-- An event ends when it leaves the window, or once the 3 next newer ones are visible.
list1_stays AS (
  SELECT *, least((_at - (_at) % 10000000) + 135000000,
    CASE WHEN _rank > 3 THEN max(_visible) OVER (PARTITION BY _key ORDER BY _rank ROWS BETWEEN 3 PRECEDING AND 1 PRECEDING) END) AS _end
  FROM list1_events),
-- The arrival and the end of each event, and the examples.
list1_timeline AS (
  SELECT _key, CASE WHEN _is_end THEN _end ELSE _visible END AS _time, NULL AS _row, _rank, _item0, _item1
  FROM list1_stays CROSS JOIN (VALUES (FALSE), (TRUE)) AS ends(_is_end) WHERE _visible < _end
  UNION ALL SELECT _key, _time, _row, NULL, NULL, NULL FROM keyed_examples),
-- The same, with the number of the key's examples so far.
list1_numbered AS MATERIALIZED (
  SELECT *, count(_row) OVER (
    PARTITION BY _key ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) AS _number
  FROM list1_timeline),
-- The numbers of the first and the last example that may list each event.
list1_ranges AS (
  SELECT _key, _rank, _item0, _item1, min(_number) + 1 AS _first, max(_number) AS _last
  FROM list1_numbered WHERE _row IS NULL GROUP BY _key, _rank, _item0, _item1),
-- Each event once for each of these examples.
list1_offers AS (
  SELECT *, unnest(generate_series(_first, _last, 1)) AS _number
  FROM list1_ranges WHERE _first <= _last),
-- The newest events that were offered to each example.
list1 AS (
  SELECT _row,
    min_by(_item0, _rank, 3) AS _item0,
    min_by(_item1, _rank, 3) AS _item1
  FROM list1_offers
  JOIN (SELECT _key, _row, _number FROM list1_numbered WHERE _row IS NOT NULL) AS numbers
  USING (_key, _number) GROUP BY _row),
-- The features of each example, before their defaults.
results AS (
  SELECT _row, _key, _time,
    CAST(_sum5_10m AS DOUBLE) AS _shared0,
    CAST(CAST(_count0_125s AS BIGINT) AS DOUBLE) AS _shared1,
    CAST(_count0_125s AS BIGINT) AS _result0,
    CASE
      WHEN _sum1_125s > 0 THEN (CAST(_sum2_125s AS DOUBLE)
        + CAST(_sum3_125s AS DOUBLE) / 4.611686018427388e+18) * 1e0
      WHEN TRUE THEN (CAST(_sum3_125s AS DOUBLE)
        + CAST(_sum4_125s AS DOUBLE) / 4.611686018427388e+18) * 2.168404344971009e-19 END AS _result3,
    extremes0._min0 AS _result5,
    (_shared0 / nullif(_shared1, 0)) AS _result7,
    coalesce(list1._item0, []) AS _result8
  FROM sums
  LEFT JOIN extremes0 USING (_row)
  LEFT JOIN list1 USING (_row)),
-- For the coverage: the oldest event of each key that was written instead of loaded.
oldest_writes AS (
  SELECT _key, min(epoch_us(c.event_time)) AS _oldest_write
  FROM archived_events AS c WHERE _load IS NULL GROUP BY _key)
SELECT _row,
  CASE WHEN _key IS NOT NULL THEN _result0 END AS _value0,
  CASE WHEN _key IS NOT NULL THEN _result3 END AS _value3,
  CASE WHEN _key IS NOT NULL THEN _result5 END AS _value5,
  coalesce(CASE WHEN _key IS NOT NULL THEN _result7 END, _default7) AS _value7,
  CASE WHEN _key IS NOT NULL THEN _result8 END AS _value8,
  CAST(CASE
    WHEN _key IS NULL THEN 1
    WHEN _time > _oldest_write AND _time < 3000 THEN 4
    WHEN _time >= 1 AND _time < 1700000125000000 THEN 6 END AS TINYINT) AS _reason0,
  CAST(CASE
    WHEN _key IS NULL THEN 1
    WHEN _time > _oldest_write AND _time < 3000 THEN 4
    WHEN _time >= 1 AND _time < 1700000600000000 THEN 6
    WHEN _result5 IS NULL THEN 11 END AS TINYINT) AS _reason5,
  CAST(CASE
    WHEN _key IS NULL THEN 1
    WHEN _time > _oldest_write AND _time < 3000 THEN 4
    WHEN _time >= 1 AND _time < 1700000600000000 THEN 6
    WHEN _result7 IS NULL THEN 11 END AS TINYINT) AS _reason7
FROM results
LEFT JOIN oldest_writes USING (_key)
CROSS JOIN defaults

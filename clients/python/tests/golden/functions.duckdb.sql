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
    c."item", c."price", c."user_id"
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
plain_events AS (
  SELECT *, epoch_us(c.event_time) AS _at FROM archived_events AS c WHERE _visible <= _latest),
-- The same, with the values that the features derive from each event.
events AS (
  SELECT *,
    CAST(_at % 60000000 AS DOUBLE) / 60000000e0 * 0.6931471805599453e0 AS _derived0,
    (1e0 + _derived0 / 1e0 * (1e0 + _derived0 / 2e0 * (1e0 + _derived0 / 3e0 * (1e0 + _derived0 / 4e0 * (1e0 + _derived0 / 5e0 * (1e0 + _derived0 / 6e0 * (1e0 + _derived0 / 7e0 * (1e0 + _derived0 / 8e0 * (1e0 + _derived0 / 9e0 * (1e0 + _derived0 / 10e0 * (1e0 + _derived0 / 11e0 * (1e0 + _derived0 / 12e0 * 1e0)))))))))))) * pow(2e0, (_at // 60000000) % 21) AS _derived1,
    CAST(c."price" AS DOUBLE) * _derived1 AS _derived2
  FROM plain_events AS c),
-- When events enter the windows and leave each one, clamped to the period of the key's examples.
stays AS MATERIALIZED (
  SELECT _key, greatest(_visible, _earliest) AS _entry,
    least(greatest((_at - (_at) % 10000000) + 135000000, greatest(_visible, _earliest)), _latest + 1) AS _exit_125s,
    sum(CASE WHEN c."price" IS NOT NULL AND (_at // 1260000000) % 2 = 0 THEN CAST(abs(_derived2) >= 1e0 AS INT) ELSE 0 END) AS _sum0,
    sum(CASE WHEN c."price" IS NOT NULL AND (_at // 1260000000) % 2 = 0 THEN CAST(trunc(CASE WHEN TRUE THEN _derived2 / 1e0 END) AS BIGINT) ELSE 0 END) AS _sum1,
    sum(CASE WHEN c."price" IS NOT NULL AND (_at // 1260000000) % 2 = 0 THEN CAST(trunc(CASE WHEN abs(_derived2) >= 1e0 THEN (_derived2 / 1e0 - CAST(trunc(_derived2 / 1e0) AS BIGINT)) * 4.611686018427388e+18 WHEN TRUE THEN _derived2 / 2.168404344971009e-19 END) AS BIGINT) ELSE 0 END) AS _sum2,
    sum(CASE WHEN c."price" IS NOT NULL AND (_at // 1260000000) % 2 = 0 THEN CAST(trunc(CASE WHEN abs(_derived2) >= 1e0 THEN 0 WHEN TRUE THEN (_derived2 / 2.168404344971009e-19 - CAST(trunc(_derived2 / 2.168404344971009e-19) AS BIGINT)) * 4.611686018427388e+18 END) AS BIGINT) ELSE 0 END) AS _sum3,
    sum(CASE WHEN c."price" IS NOT NULL AND (_at // 1260000000) % 2 = 1 THEN CAST(abs(_derived2) >= 1e0 AS INT) ELSE 0 END) AS _sum4,
    sum(CASE WHEN c."price" IS NOT NULL AND (_at // 1260000000) % 2 = 1 THEN CAST(trunc(CASE WHEN TRUE THEN _derived2 / 1e0 END) AS BIGINT) ELSE 0 END) AS _sum5,
    sum(CASE WHEN c."price" IS NOT NULL AND (_at // 1260000000) % 2 = 1 THEN CAST(trunc(CASE WHEN abs(_derived2) >= 1e0 THEN (_derived2 / 1e0 - CAST(trunc(_derived2 / 1e0) AS BIGINT)) * 4.611686018427388e+18 WHEN TRUE THEN _derived2 / 2.168404344971009e-19 END) AS BIGINT) ELSE 0 END) AS _sum6,
    sum(CASE WHEN c."price" IS NOT NULL AND (_at // 1260000000) % 2 = 1 THEN CAST(trunc(CASE WHEN abs(_derived2) >= 1e0 THEN 0 WHEN TRUE THEN (_derived2 / 2.168404344971009e-19 - CAST(trunc(_derived2 / 2.168404344971009e-19) AS BIGINT)) * 4.611686018427388e+18 END) AS BIGINT) ELSE 0 END) AS _sum7
  FROM events AS c GROUP BY ALL),
-- What each entry adds and each exit subtracts, and the examples.
timeline AS (
  SELECT _key, _entry AS _time, NULL AS _row,
    CASE WHEN _exit_125s > _entry THEN _sum0 ELSE 0 END AS _sum0_125s,
    CASE WHEN _exit_125s > _entry THEN _sum1 ELSE 0 END AS _sum1_125s,
    CASE WHEN _exit_125s > _entry THEN _sum2 ELSE 0 END AS _sum2_125s,
    CASE WHEN _exit_125s > _entry THEN _sum3 ELSE 0 END AS _sum3_125s,
    CASE WHEN _exit_125s > _entry THEN _sum4 ELSE 0 END AS _sum4_125s,
    CASE WHEN _exit_125s > _entry THEN _sum5 ELSE 0 END AS _sum5_125s,
    CASE WHEN _exit_125s > _entry THEN _sum6 ELSE 0 END AS _sum6_125s,
    CASE WHEN _exit_125s > _entry THEN _sum7 ELSE 0 END AS _sum7_125s
  FROM stays
  UNION ALL SELECT _key, _exit_125s, NULL, -sum(_sum0), -sum(_sum1), -sum(_sum2), -sum(_sum3), -sum(_sum4), -sum(_sum5), -sum(_sum6), -sum(_sum7)
  FROM stays WHERE _exit_125s > _entry GROUP BY _key, _exit_125s
  UNION ALL SELECT _key, _time, _row, 0, 0, 0, 0, 0, 0, 0, 0 FROM keyed_examples),
-- The entries and exits of a key add up to zero, so one running sum serves all keys.
running_sums AS (
  SELECT _row, _key, _time,
    _key < lag(_key) OVER () OR _key = lag(_key) OVER () AND _time < lag(_time) OVER () AS _is_unsorted,
    sum(_sum0_125s) OVER so_far AS _sum0_125s,
    sum(_sum1_125s) OVER so_far AS _sum1_125s,
    sum(_sum2_125s) OVER so_far AS _sum2_125s,
    sum(_sum3_125s) OVER so_far AS _sum3_125s,
    sum(_sum4_125s) OVER so_far AS _sum4_125s,
    sum(_sum5_125s) OVER so_far AS _sum5_125s,
    sum(_sum6_125s) OVER so_far AS _sum6_125s,
    sum(_sum7_125s) OVER so_far AS _sum7_125s
  FROM (SELECT * FROM timeline ORDER BY _key, _time, _row NULLS FIRST)
  WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)),
-- The sums of each example.
sums AS (
  SELECT * FROM running_sums WHERE CASE WHEN _is_unsorted THEN error('the timeline is not sorted') ELSE _row IS NOT NULL END),
-- How the number of events with each value changes, as events enter and leave the window.
distinct0_changes AS (
  SELECT _key, c."item" AS _item, CAST(NULL AS BIGINT) AS _row,
    CASE WHEN _sign = 1 THEN greatest(_visible, _earliest) ELSE (_at - (_at) % 10000000) + 135000000 END AS _time,
    CAST(sum(_sign) AS BIGINT) AS _change
  FROM events AS c CROSS JOIN (VALUES (1), (-1)) AS signs(_sign)
  WHERE c."item" IS NOT NULL AND (_at - (_at) % 10000000) + 135000000 > greatest(_visible, _earliest) GROUP BY ALL),
-- When each value appears and disappears, and the examples.
distinct0_timeline AS (
  SELECT _key, _time, _row,
    CAST(sum(_change) OVER (PARTITION BY _key, _item ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) > 0 AS INT)
      - CAST(sum(_change) OVER (PARTITION BY _key, _item ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) > _change AS INT) AS _presence
  FROM distinct0_changes UNION ALL SELECT _key, _time, _row, 0 FROM keyed_examples),
-- The number of values at each moment.
distinct0 AS (
  SELECT _row, sum(_presence) OVER (PARTITION BY _key ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) AS _values
  FROM distinct0_timeline WHERE _row IS NOT NULL OR _presence <> 0),
-- The events of the list, ranked from the newest one.
list1_events AS (
  SELECT _key, _visible, _at, c."item" AS _item,
    row_number() OVER (PARTITION BY _key ORDER BY _at DESC, c."item" DESC, _visible) AS _rank
  FROM events AS c WHERE c."item" IS NOT NULL AND length(hex(c."item")) <= 128),
-- An event ends when it leaves the window, or once a newer event with its value is visible.
list1_stays AS (
  SELECT *, least((_at - (_at) % 60000000) + 660000000, min(_visible) OVER newer) AS _end
  FROM list1_events WINDOW newer AS (
    PARTITION BY _key, _item ORDER BY _rank ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)),
-- The arrival and the end of each event, and the examples.
list1_timeline AS (
  SELECT _key, CASE WHEN _is_end THEN _end ELSE _visible END AS _time, NULL AS _row, _rank, _item
  FROM list1_stays CROSS JOIN (VALUES (FALSE), (TRUE)) AS ends(_is_end) WHERE _visible < _end
  UNION ALL SELECT _key, _time, _row, NULL, NULL FROM keyed_examples),
-- The same, with the number of the key's examples so far.
list1_numbered AS MATERIALIZED (
  SELECT *, count(_row) OVER (
    PARTITION BY _key ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) AS _number
  FROM list1_timeline),
-- The numbers of the first and the last example that may list each event.
list1_ranges AS (
  SELECT _key, _rank, _item, min(_number) + 1 AS _first, max(_number) AS _last
  FROM list1_numbered WHERE _row IS NULL GROUP BY _key, _rank, _item),
-- A node covers 2^level examples. These are the outermost nodes that fit into each range.
list1_spans AS (
  SELECT _key, _rank, _item, _level,
    ((_first - 1) >> CAST(_level AS INT)) + 1 AS _left,
    ((_last + 1) >> CAST(_level AS INT)) - 1 AS _right
  FROM (SELECT *, unnest(generate_series(0, CAST(log2(_last - _first + 1) AS INT) + 1, 1)) AS _level FROM list1_ranges WHERE _first <= _last) AS levels),
-- Those whose parent does not fit. Together, they cover the range exactly once.
list1_nodes AS (
  SELECT _key, _rank, _item, _level, CASE WHEN _is_left THEN _left ELSE _right END AS _node
  FROM list1_spans CROSS JOIN (VALUES (TRUE), (FALSE)) AS sides(_is_left)
  WHERE _left <= _right AND CASE WHEN _is_left THEN _left % 2 = 1 ELSE _right % 2 = 0 END),
-- The newest values of each node.
list1_tree AS MATERIALIZED (
  SELECT * FROM (
    SELECT *, row_number() OVER (PARTITION BY _key, _level, _node ORDER BY _rank) AS _place
    FROM list1_nodes) AS placed WHERE _place <= 3),
-- The nodes above each example. A full node rules out all values that are older than its own.
list1_paths AS (
  SELECT _row, _key, _level, _node, _newest, min(_oldest) OVER (PARTITION BY _row) AS _cutoff
  FROM (SELECT _row, _key, _level, (_number >> CAST(_level AS INT)) AS _node
    FROM (SELECT *, unnest(generate_series(0, CAST(log2(_number) AS INT) + 1, 1)) AS _level FROM list1_numbered WHERE _row IS NOT NULL) AS levels
  ) AS above JOIN (
    SELECT _key, _level, _node, min(_rank) AS _newest,
      CASE WHEN count(*) = 3 THEN max(_rank) END AS _oldest
    FROM list1_tree GROUP BY _key, _level, _node
  ) AS nodes USING (_key, _level, _node)),
-- The newest values in the remaining nodes.
list1 AS (
  SELECT _row, min_by(_item, _rank, 3) AS _item
  FROM list1_paths JOIN list1_tree USING (_key, _level, _node)
  WHERE _cutoff IS NULL OR _newest <= _cutoff GROUP BY _row),
-- How the number of events with each value changes, as events enter and leave the window.
percentiles2_changes AS (
  SELECT _key, CASE WHEN abs(CAST(c."price" AS DOUBLE)) < 2.2250738585072014e-308 THEN 0
      ELSE CAST(sign(CAST(c."price" AS DOUBLE)) * (((least(round(log2(greatest(abs(CAST(c."price" AS DOUBLE)), 2.2250738585072014e-308))), 1023)
        - CAST(abs(CAST(c."price" AS DOUBLE)) < pow(2e0, least(round(log2(greatest(abs(CAST(c."price" AS DOUBLE)), 2.2250738585072014e-308))), 1023)) AS INT)) - (-2)) * 64
      + floor(abs(CAST(c."price" AS DOUBLE)) / pow(2e0, (least(round(log2(greatest(abs(CAST(c."price" AS DOUBLE)), 2.2250738585072014e-308))), 1023)
        - CAST(abs(CAST(c."price" AS DOUBLE)) < pow(2e0, least(round(log2(greatest(abs(CAST(c."price" AS DOUBLE)), 2.2250738585072014e-308))), 1023)) AS INT))) * 64)) AS INT) END AS _item, CAST(NULL AS BIGINT) AS _row,
    CASE WHEN _sign = 1 THEN greatest(_visible, _earliest) ELSE (_at - (_at) % 10000000) + 135000000 END AS _time,
    CAST(sum(_sign) AS BIGINT) AS _change
  FROM events AS c CROSS JOIN (VALUES (1), (-1)) AS signs(_sign)
  WHERE c."price" IS NOT NULL AND (_at - (_at) % 10000000) + 135000000 > greatest(_visible, _earliest) GROUP BY ALL),
-- When the buckets of each level fill and empty, and the examples once for each percentile.
percentiles2_timeline AS (
  SELECT _key, _time, _row, NULL AS _index, NULL AS _p, _item + 320 AS _code, _change,
    CAST(sum(_change) OVER (PARTITION BY _key, (_item - (_item) % 1) ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) > 0 AS INT)
      - CAST(sum(_change) OVER (PARTITION BY _key, (_item - (_item) % 1) ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) > _change AS INT) AS _presence0,
    CAST(sum(_change) OVER (PARTITION BY _key, (_item - (_item) % 2) ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) > 0 AS INT)
      - CAST(sum(_change) OVER (PARTITION BY _key, (_item - (_item) % 2) ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) > _change AS INT) AS _presence1
  FROM percentiles2_changes UNION ALL SELECT _key, _time, _row, _index, _p, 0, 0, 0, 0
  FROM keyed_examples CROSS JOIN (VALUES (0, 0.5e0)) AS fractions(_index, _p)),
-- The number of events at each moment, and the first level that has few enough buckets.
percentiles2_totals AS (
  SELECT _key, _time, _row, _index, _p, _code, _change, sum(_change) OVER so_far AS _total,
    0
      + CAST(sum(_presence0) OVER so_far > 256 AS INT)
      + CAST(sum(_presence1) OVER so_far > 256 AS INT) AS _level
  FROM percentiles2_timeline WINDOW so_far AS (PARTITION BY _key ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)),
-- The rank that each example searches for, unless its window is empty.
percentiles2_ranks AS (
  SELECT *, CAST(floor(_p * CAST(_total - 1 AS DOUBLE)) AS BIGINT) AS _rank
  FROM percentiles2_totals WHERE _row IS NULL OR _total > 0),
-- Among the events with the digits that an example has found so far: how many are below each digit.
percentiles2_bit9_counts AS (
  SELECT *,
    sum(CASE WHEN _code % 4096 < 512 THEN _change ELSE 0 END) OVER so_far AS _below1,
    sum(CASE WHEN _code % 4096 < 1024 THEN _change ELSE 0 END) OVER so_far AS _below2,
    sum(CASE WHEN _code % 4096 < 1536 THEN _change ELSE 0 END) OVER so_far AS _below3,
    sum(CASE WHEN _code % 4096 < 2048 THEN _change ELSE 0 END) OVER so_far AS _below4,
    sum(CASE WHEN _code % 4096 < 2560 THEN _change ELSE 0 END) OVER so_far AS _below5,
    sum(CASE WHEN _code % 4096 < 3072 THEN _change ELSE 0 END) OVER so_far AS _below6,
    sum(CASE WHEN _code % 4096 < 3584 THEN _change ELSE 0 END) OVER so_far AS _below7
  FROM percentiles2_ranks WINDOW so_far AS (PARTITION BY _key, (_code - (_code) % 4096) ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)),
-- The next digit of each example, and its rank among the events with that digit.
percentiles2_bit9 AS (
  SELECT _key, _time, _row, _index, _level, _change,
    _code + CASE
      WHEN _below7 <= _rank THEN 3584
      WHEN _below6 <= _rank THEN 3072
      WHEN _below5 <= _rank THEN 2560
      WHEN _below4 <= _rank THEN 2048
      WHEN _below3 <= _rank THEN 1536
      WHEN _below2 <= _rank THEN 1024
      WHEN _below1 <= _rank THEN 512 ELSE 0 END AS _code,
    _rank - CASE
      WHEN _below7 <= _rank THEN _below7
      WHEN _below6 <= _rank THEN _below6
      WHEN _below5 <= _rank THEN _below5
      WHEN _below4 <= _rank THEN _below4
      WHEN _below3 <= _rank THEN _below3
      WHEN _below2 <= _rank THEN _below2
      WHEN _below1 <= _rank THEN _below1 ELSE 0 END AS _rank
  FROM percentiles2_bit9_counts),
-- Among the events with the digits that an example has found so far: how many are below each digit.
percentiles2_bit6_counts AS (
  SELECT *,
    sum(CASE WHEN _code % 512 < 64 THEN _change ELSE 0 END) OVER so_far AS _below1,
    sum(CASE WHEN _code % 512 < 128 THEN _change ELSE 0 END) OVER so_far AS _below2,
    sum(CASE WHEN _code % 512 < 192 THEN _change ELSE 0 END) OVER so_far AS _below3,
    sum(CASE WHEN _code % 512 < 256 THEN _change ELSE 0 END) OVER so_far AS _below4,
    sum(CASE WHEN _code % 512 < 320 THEN _change ELSE 0 END) OVER so_far AS _below5,
    sum(CASE WHEN _code % 512 < 384 THEN _change ELSE 0 END) OVER so_far AS _below6,
    sum(CASE WHEN _code % 512 < 448 THEN _change ELSE 0 END) OVER so_far AS _below7
  FROM percentiles2_bit9 WINDOW so_far AS (PARTITION BY _key, (_code - (_code) % 512) ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)),
-- The next digit of each example, and its rank among the events with that digit.
percentiles2_bit6 AS (
  SELECT _key, _time, _row, _index, _level, _change,
    _code + CASE
      WHEN _below7 <= _rank THEN 448
      WHEN _below6 <= _rank THEN 384
      WHEN _below5 <= _rank THEN 320
      WHEN _below4 <= _rank THEN 256
      WHEN _below3 <= _rank THEN 192
      WHEN _below2 <= _rank THEN 128
      WHEN _below1 <= _rank THEN 64 ELSE 0 END AS _code,
    _rank - CASE
      WHEN _below7 <= _rank THEN _below7
      WHEN _below6 <= _rank THEN _below6
      WHEN _below5 <= _rank THEN _below5
      WHEN _below4 <= _rank THEN _below4
      WHEN _below3 <= _rank THEN _below3
      WHEN _below2 <= _rank THEN _below2
      WHEN _below1 <= _rank THEN _below1 ELSE 0 END AS _rank
  FROM percentiles2_bit6_counts),
-- Among the events with the digits that an example has found so far: how many are below each digit.
percentiles2_bit3_counts AS (
  SELECT *,
    sum(CASE WHEN _code % 64 < 8 THEN _change ELSE 0 END) OVER so_far AS _below1,
    sum(CASE WHEN _code % 64 < 16 THEN _change ELSE 0 END) OVER so_far AS _below2,
    sum(CASE WHEN _code % 64 < 24 THEN _change ELSE 0 END) OVER so_far AS _below3,
    sum(CASE WHEN _code % 64 < 32 THEN _change ELSE 0 END) OVER so_far AS _below4,
    sum(CASE WHEN _code % 64 < 40 THEN _change ELSE 0 END) OVER so_far AS _below5,
    sum(CASE WHEN _code % 64 < 48 THEN _change ELSE 0 END) OVER so_far AS _below6,
    sum(CASE WHEN _code % 64 < 56 THEN _change ELSE 0 END) OVER so_far AS _below7
  FROM percentiles2_bit6 WINDOW so_far AS (PARTITION BY _key, (_code - (_code) % 64) ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)),
-- The next digit of each example, and its rank among the events with that digit.
percentiles2_bit3 AS (
  SELECT _key, _time, _row, _index, _level, _change,
    _code + CASE
      WHEN _below7 <= _rank THEN 56
      WHEN _below6 <= _rank THEN 48
      WHEN _below5 <= _rank THEN 40
      WHEN _below4 <= _rank THEN 32
      WHEN _below3 <= _rank THEN 24
      WHEN _below2 <= _rank THEN 16
      WHEN _below1 <= _rank THEN 8 ELSE 0 END AS _code,
    _rank - CASE
      WHEN _below7 <= _rank THEN _below7
      WHEN _below6 <= _rank THEN _below6
      WHEN _below5 <= _rank THEN _below5
      WHEN _below4 <= _rank THEN _below4
      WHEN _below3 <= _rank THEN _below3
      WHEN _below2 <= _rank THEN _below2
      WHEN _below1 <= _rank THEN _below1 ELSE 0 END AS _rank
  FROM percentiles2_bit3_counts),
-- Among the events with the digits that an example has found so far: how many are below each digit.
percentiles2_bit0_counts AS (
  SELECT *,
    sum(CASE WHEN _code % 8 < 1 THEN _change ELSE 0 END) OVER so_far AS _below1,
    sum(CASE WHEN _code % 8 < 2 THEN _change ELSE 0 END) OVER so_far AS _below2,
    sum(CASE WHEN _code % 8 < 3 THEN _change ELSE 0 END) OVER so_far AS _below3,
    sum(CASE WHEN _code % 8 < 4 THEN _change ELSE 0 END) OVER so_far AS _below4,
    sum(CASE WHEN _code % 8 < 5 THEN _change ELSE 0 END) OVER so_far AS _below5,
    sum(CASE WHEN _code % 8 < 6 THEN _change ELSE 0 END) OVER so_far AS _below6,
    sum(CASE WHEN _code % 8 < 7 THEN _change ELSE 0 END) OVER so_far AS _below7
  FROM percentiles2_bit3 WINDOW so_far AS (PARTITION BY _key, (_code - (_code) % 8) ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)),
-- The next digit of each example, and its rank among the events with that digit.
percentiles2_bit0 AS (
  SELECT _key, _time, _row, _index, _level, _change,
    _code + CASE
      WHEN _below7 <= _rank THEN 7
      WHEN _below6 <= _rank THEN 6
      WHEN _below5 <= _rank THEN 5
      WHEN _below4 <= _rank THEN 4
      WHEN _below3 <= _rank THEN 3
      WHEN _below2 <= _rank THEN 2
      WHEN _below1 <= _rank THEN 1 ELSE 0 END AS _code,
    _rank - CASE
      WHEN _below7 <= _rank THEN _below7
      WHEN _below6 <= _rank THEN _below6
      WHEN _below5 <= _rank THEN _below5
      WHEN _below4 <= _rank THEN _below4
      WHEN _below3 <= _rank THEN _below3
      WHEN _below2 <= _rank THEN _below2
      WHEN _below1 <= _rank THEN _below1 ELSE 0 END AS _rank
  FROM percentiles2_bit0_counts),
-- The middle of the bucket that each example has found, at the example's level.
percentiles2_buckets AS (
  SELECT _row, _index, sign(_code - 320) AS _sign,
    (abs(_code - 320) - (abs(_code - 320)) % (1 << _level)) + floor((1 << _level) / 2) AS _middle
  FROM percentiles2_bit0 WHERE _row IS NOT NULL AND _level < 5),
-- The values of these buckets.
percentiles2 AS (
  SELECT _row,
    max(CASE WHEN _index = 0 THEN _sign * (1 + _middle % 64 / 64) * pow(2e0, floor(_middle / 64) + -3) END) AS _percentile0
  FROM percentiles2_buckets GROUP BY _row),
-- The features of each example, before their defaults.
results AS (
  SELECT _row, _key, _time,
    (greatest((_time - 125000000 - (_time - 125000000) % 10000000), 0) // 1260000000) AS _shared0,
    CAST(greatest(_time, 0) % 60000000 AS DOUBLE) / 60000000e0 * 0.6931471805599453e0 AS _shared1,
    (1e0 + _shared1 / 1e0 * (1e0 + _shared1 / 2e0 * (1e0 + _shared1 / 3e0 * (1e0 + _shared1 / 4e0 * (1e0 + _shared1 / 5e0 * (1e0 + _shared1 / 6e0 * (1e0 + _shared1 / 7e0 * (1e0 + _shared1 / 8e0 * (1e0 + _shared1 / 9e0 * (1e0 + _shared1 / 10e0 * (1e0 + _shared1 / 11e0 * (1e0 + _shared1 / 12e0 * 1e0)))))))))))) AS _shared2,
    CAST(least(distinct0._values, 3) AS BIGINT) AS _result11,
    coalesce(list1._item, []) AS _result12,
    percentiles2._percentile0 AS _result13,
    ((CASE
      WHEN _sum0_125s > 0 THEN (CAST(_sum1_125s AS DOUBLE)
        + CAST(_sum2_125s AS DOUBLE) / 4.611686018427388e+18) * 1e0
      WHEN TRUE THEN (CAST(_sum2_125s AS DOUBLE)
        + CAST(_sum3_125s AS DOUBLE) / 4.611686018427388e+18) * 2.168404344971009e-19 END * pow(2e0, (_shared0 + (_shared0 + 0) % 2) * 21 - (greatest(_time, 0) // 60000000)) + CASE
      WHEN _sum4_125s > 0 THEN (CAST(_sum5_125s AS DOUBLE)
        + CAST(_sum6_125s AS DOUBLE) / 4.611686018427388e+18) * 1e0
      WHEN TRUE THEN (CAST(_sum6_125s AS DOUBLE)
        + CAST(_sum7_125s AS DOUBLE) / 4.611686018427388e+18) * 2.168404344971009e-19 END * pow(2e0, (_shared0 + (_shared0 + 1) % 2) * 21 - (greatest(_time, 0) // 60000000)))
      / _shared2 + 0e0) AS _result14
  FROM sums
  LEFT JOIN distinct0 USING (_row)
  LEFT JOIN list1 USING (_row)
  LEFT JOIN percentiles2 USING (_row)),
-- For the coverage: the oldest event of each key that was written instead of loaded.
oldest_writes AS (
  SELECT _key, min(epoch_us(c.event_time)) AS _oldest_write
  FROM archived_events AS c WHERE _load IS NULL GROUP BY _key)
SELECT _row,
  CASE WHEN _key IS NOT NULL THEN _result11 END AS _value11,
  CASE WHEN _key IS NOT NULL THEN _result12 END AS _value12,
  CASE WHEN _key IS NOT NULL THEN _result13 END AS _value13,
  CASE WHEN _key IS NOT NULL THEN _result14 END AS _value14,
  CAST(CASE
    WHEN _key IS NULL THEN 1
    WHEN _time > _oldest_write AND _time < 3000 THEN 4
    WHEN _time >= 1 AND _time < 1700000125000000 THEN 6 END AS TINYINT) AS _reason11,
  CAST(CASE
    WHEN _key IS NULL THEN 1
    WHEN _time > _oldest_write AND _time < 3000 THEN 4
    WHEN _time >= 1 AND _time < 1700000600000000 THEN 6 END AS TINYINT) AS _reason12,
  CAST(CASE
    WHEN _key IS NULL THEN 1
    WHEN _time > _oldest_write AND _time < 3000 THEN 4
    WHEN _time >= 1 AND _time < 1700000125000000 THEN 6
    WHEN _result13 IS NULL THEN 11 END AS TINYINT) AS _reason13,
  CAST(CASE
    WHEN _key IS NULL THEN 1
    WHEN _time > _oldest_write AND _time < 3000 THEN 4
    WHEN _time >= 1 AND _time < 1700000125000000 THEN 6
    WHEN _result14 IS NULL THEN 11 END AS TINYINT) AS _reason14
FROM results
LEFT JOIN oldest_writes USING (_key)

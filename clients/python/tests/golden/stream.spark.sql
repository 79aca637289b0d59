WITH
-- The examples, each with the generation of view view@1 that was served at its time.
dated_examples AS (
  SELECT *, CASE WHEN _time >= 1700001100000000 THEN 30 WHEN _time >= 1700000950000000 THEN 40 WHEN _time >= 1700000850000000 THEN 30 WHEN _time >= 1700000800000000 THEN 10 ELSE 1 END AS _served_generation FROM {examples}),
-- Each key gets a number. After a replacement of the view, it counts as another key.
example_keys AS (
  SELECT _k0, _served_generation, min(_row) AS _key, min(_time) AS _earliest, max(_time) AS _latest, min(_shard) AS _shard
  FROM dated_examples GROUP BY _k0, _served_generation),
-- The examples with that number, which is null if a join key is null.
keyed_examples AS (
  SELECT _row, _time, _key FROM dated_examples LEFT JOIN example_keys USING (_k0, _served_generation)),
-- Each event of the stream once.
unique_events AS (
  SELECT c.event_time, c._known_time, c._origin, c._load, c._load_part,
    c.`action`, c.`is_new`, c.`item`, c.`shop_id`, c.`user_id`
  FROM {changes} AS c WHERE NOT c._erased AND NOT c._is_copy
    AND NOT (unix_micros(c._known_time) BETWEEN 4000 AND 5000)
  UNION ALL SELECT min(c.event_time), min(c._known_time), min(c._origin), min(c._load), min(c._load_part),
    CASE WHEN count(c.`action`) = count(*) THEN min(c.`action`) END,
    CASE WHEN count(c.`is_new`) = count(*) THEN min(c.`is_new`) END,
    CASE WHEN count(c.`item`) = count(*) THEN min(c.`item`) END,
    CASE WHEN count(c.`shop_id`) = count(*) THEN min(c.`shop_id`) END,
    CASE WHEN count(c.`user_id`) = count(*) THEN min(c.`user_id`) END
  FROM {repeated_changes} AS c WHERE NOT c._erased AND unix_micros(c._known_time) BETWEEN 4000 AND 5000
  GROUP BY c._log, c._offset),
-- The load whose events count in each period, or -1 for the live events.
supplies AS (
  SELECT * FROM (VALUES
    (0, 1700000300000000, -1, 0, 4611686018427387904, 10, 10),
    (0, 4611686018427387904, -1, 0, 4611686018427387904, 1, 1),
    (1700000100000000, 1700000200000000, 4611686018427387924, 30000000, 1700000800000000, 30, 30),
    (1700000200000000, 1700000250000000, 4611686018427387934, 0, 1700000800000000, 30, 30),
    (1700000250000000, 1700000600000000, 4611686018427387924, 30000000, 1700000800000000, 30, 30),
    (1700000300000000, 1700000400000000, 4611686018427387914, 0, 1700000800000000, 10, 10),
    (1700000400000000, 4611686018427387904, -1, 0, 4611686018427387904, 10, 10),
    (1700000600000000, 4611686018427387904, -1, 0, 4611686018427387904, 30, 30)
  ) AS given(_start, _end, _supplier, _known_after, _written_before, _first_revision, _last_revision)),
-- What the failed tasks of these loads have written.
abandoned AS (
  SELECT * FROM (VALUES
    (4611686018427387924, 2)
  ) AS given(_load, _part)),
-- The erasures that may not have reached all files yet.
notices AS (
  SELECT * FROM {erasures}),
-- The time through which each key of entity user is erased.
erased0 AS (
  SELECT c.`user_id`, max(unix_micros(c.event_time)) AS _through
  FROM notices AS c WHERE _erased_entity = 'user' GROUP BY c.`user_id`),
-- The time through which each key of entity shop is erased.
erased1 AS (
  SELECT c.`shop_id`, max(unix_micros(c.event_time)) AS _through
  FROM notices AS c WHERE _erased_entity = 'shop' GROUP BY c.`shop_id`),
-- From each known time until the next one: when all followers had counted their earlier events.
slowest_stalls AS (
  SELECT origin, unix_micros(first_known_time) AS _since,
    unix_micros(lead(first_known_time) OVER so_far) AS _next,
    unix_micros(max(last_known_time) OVER so_far) AS _last,
    unix_micros(max(arrival_time) OVER so_far) AS _counted
  FROM {stalls}
  WHERE region = 1 AND stream_id = 0
  WINDOW so_far AS (PARTITION BY origin ORDER BY first_known_time)),
-- These periods once for each of their time slots.
stalled AS (
  SELECT origin, _since, least(_next, _last + 1) AS _until, _counted,
    explode(sequence((_since - (_since) % 10000000), least(_next, _last + 1), CAST(10000000 AS BIGINT))) AS _slot
  FROM slowest_stalls WHERE _since < least(_next, _last + 1)),
-- The delays by shard. If it is unknown which keys a delay concerned, it counts for all of them.
shard_delays AS (
  SELECT origin, _shard AS _late_shard, first_known_time, arrival_time FROM {delays} JOIN (SELECT DISTINCT _shard FROM example_keys) AS needed
    ON shard = _shard OR unix_micros(first_known_time) < 1700000900000000
  WHERE region = 1 AND residency = 0),
-- From each known time until the next one: when the shard had delivered its earlier writes.
slowest_delays AS (
  SELECT origin, _late_shard, unix_micros(first_known_time) AS _since,
    unix_micros(lead(first_known_time) OVER so_far) AS _next,
    unix_micros(max(arrival_time) OVER so_far) AS _arrival
  FROM shard_delays
  WINDOW so_far AS (PARTITION BY origin, _late_shard ORDER BY first_known_time)),
-- These periods once for each of their hours.
late AS (
  SELECT origin, _late_shard, _since, least(_next, _arrival) AS _until, _arrival,
    explode(sequence((_since - (_since) % 3600000000), least(_next, _arrival), CAST(3600000000 AS BIGINT))) AS _hour
  FROM slowest_delays WHERE _since < least(_next, _arrival)),
-- The events of the examples' keys that can be in a window, without their erased fields.
archived_events AS (
  SELECT _key, _earliest, _latest, c._load, c._known_time,
    CASE WHEN c._load IS NULL THEN CASE WHEN c._origin = 1 THEN greatest(unix_micros(c._known_time), stalled._counted) ELSE greatest(late._arrival, greatest(unix_micros(c._known_time), stalled._counted) + 1000000) END ELSE unix_micros(c._known_time) END AS _visible,
    c.`event_time`,
    c.`action`,
    c.`is_new`,
    CASE WHEN least(unix_micros(c.event_time), unix_micros(c._known_time)) > coalesce(erased1._through, -1) THEN c.`item` END AS `item`
  FROM unique_events AS c JOIN example_keys ON c.`user_id` = _k0
  JOIN supplies ON _supplier = coalesce(c._load, -1) AND unix_micros(c._known_time) < _written_before
    AND unix_micros(c.event_time) >= _start AND unix_micros(c.event_time) < _end
    AND _served_generation BETWEEN _first_revision AND _last_revision
  ANTI JOIN abandoned ON abandoned._load = c._load AND abandoned._part = c._load_part
  LEFT JOIN erased0 ON erased0.`user_id` = c.`user_id`
  LEFT JOIN erased1 ON erased1.`shop_id` = c.`shop_id`
  LEFT JOIN stalled ON stalled.origin = c._origin
    AND stalled._slot = (unix_micros(c._known_time) - (unix_micros(c._known_time)) % 10000000)
    AND unix_micros(c._known_time) >= stalled._since AND unix_micros(c._known_time) < stalled._until
  LEFT JOIN late ON late.origin = c._origin AND late._late_shard = _shard
    AND late._hour = (greatest(unix_micros(c._known_time), stalled._counted) - (greatest(unix_micros(c._known_time), stalled._counted)) % 3600000000)
    AND greatest(unix_micros(c._known_time), stalled._counted) >= late._since AND greatest(unix_micros(c._known_time), stalled._counted) < late._until
  WHERE unix_micros(c.event_time) >= _earliest - 660000000 AND least(unix_micros(c.event_time), unix_micros(c._known_time)) > coalesce(erased0._through, -1)),
-- Those that an example can see.
events AS (
  SELECT *, unix_micros(c.event_time) AS _at FROM archived_events AS c WHERE _visible <= _latest),
-- When events enter the windows and leave each one, clamped to the period of the key's examples.
stays AS (
  SELECT _key, greatest(_visible, _earliest) AS _entry,
    least(greatest((_at - (_at) % 60000000) + 660000000, greatest(_visible, _earliest)), _latest + 1) AS _exit_10m,
    count(CASE WHEN c.`item` IS NOT NULL AND hex(c.`action`) IN ('636C69636B', '69742773207BC3A97D5C') AND c.`is_new` IN (TRUE) THEN 1 END) AS _count0
  FROM events AS c GROUP BY ALL),
-- What each entry adds and each exit subtracts, and the examples.
timeline AS (
  SELECT _key, _entry AS _time, NULL AS _row,
    CASE WHEN _exit_10m > _entry THEN _count0 ELSE 0 END AS _count0_10m
  FROM stays
  UNION ALL SELECT _key, _exit_10m, NULL, CAST(-sum(_count0) AS BIGINT)
  FROM stays WHERE _exit_10m > _entry GROUP BY _key, _exit_10m
  UNION ALL SELECT _key, _time, _row, 0 FROM keyed_examples),
-- The sums of each key at each moment.
running_sums AS (
  SELECT _row, _key, _time,
    sum(_count0_10m) OVER so_far AS _count0_10m
  FROM timeline
  WINDOW so_far AS (PARTITION BY _key ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)),
-- The sums of each example.
sums AS (
  SELECT * FROM running_sums WHERE _row IS NOT NULL),
-- The features of each example, before their defaults.
results AS (
  SELECT _row, _key, _time,
    CAST(_count0_10m AS BIGINT) AS _result1
  FROM sums),
-- For the coverage: the oldest event of each key that was written instead of loaded.
oldest_writes AS (
  SELECT _key, min(unix_micros(c.event_time)) AS _oldest_write
  FROM archived_events AS c WHERE TRUE GROUP BY _key)
SELECT _row,
  CASE WHEN _key IS NOT NULL THEN _result1 END AS _value1,
  CAST(CASE
    WHEN _key IS NULL THEN 1
    WHEN _time > _oldest_write AND _time < 3000 THEN 4
    WHEN _time >= 1 AND _time < 1700000600000000 THEN 6 END AS TINYINT) AS _reason1
FROM results
LEFT JOIN oldest_writes USING (_key)

SELECT min(_visible) AS first_change,
  min(CASE WHEN (c."text" IS NOT NULL OR array_contains(c._nulls, 'text')) THEN _visible END) AS first_value0,
  min(CASE WHEN (c."text" IS NOT NULL OR array_contains(c._nulls, 'text')) THEN _written END) AS first_write0,
  bit_xor(CASE WHEN (c."text" IS NOT NULL OR array_contains(c._nulls, 'text')) THEN _row_hash END) AS setters0,
  max(length(CAST(c."text" AS STRING))) AS bytes0,
  min(CASE WHEN (c."taste" IS NOT NULL OR array_contains(c._nulls, 'taste')) THEN _visible END) AS first_value1,
  min(CASE WHEN (c."taste" IS NOT NULL OR array_contains(c._nulls, 'taste')) THEN _written END) AS first_write1,
  bit_xor(CASE WHEN (c."taste" IS NOT NULL OR array_contains(c._nulls, 'taste')) THEN _row_hash END) AS setters1,
  min(CASE WHEN (c."total" IS NOT NULL OR array_contains(c._nulls, 'total')) THEN _visible END) AS first_value2,
  min(CASE WHEN (c."total" IS NOT NULL OR array_contains(c._nulls, 'total')) THEN _written END) AS first_write2,
  bit_xor(CASE WHEN (c."total" IS NOT NULL OR array_contains(c._nulls, 'total')) THEN _row_hash END) AS setters2
FROM (SELECT *, greatest(epoch_us(c._known_time), epoch_us(c.event_time) + 1) AS _visible, CASE WHEN NOT _backfill THEN greatest(epoch_us(c._known_time), epoch_us(c.event_time) + 1) END AS _written, hash(row_number() OVER ()) AS _row_hash FROM changes AS c) AS c
ANTI JOIN replacements AS replacements ON replacements."user_id" = c."user_id"
  AND replacements.event_time = c.event_time AND c._backfill AND coalesce(c._backfill_time < replacements._backfill_time, TRUE)
WHERE NOT c._erased;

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
-- The changes of the examples' keys, unless they were erased or replaced.
changes_of_examples AS (
  SELECT _key, _earliest, _latest, epoch_us(c.event_time) AS _at, epoch_us(c._known_time) AS _known,
    greatest(CASE WHEN c._origin = 1 OR c._backfill THEN epoch_us(c._known_time) ELSE coalesce(epoch_us(late.arrival_time), epoch_us(c._known_time) + 1000000) END, epoch_us(c.event_time) + 1) AS _visible,
    c._write_time, c._origin, c._backfill, c._backfill_time, c._deleted,
    c._deleted OR (c."text" IS NOT NULL OR array_contains(c._nulls, 'text')) AS _sets0,
    c._deleted OR (c."total" IS NOT NULL OR array_contains(c._nulls, 'total')) AND c._value_region = 1 AS _sets1,
    c._deleted OR (c."total" IS NOT NULL OR array_contains(c._nulls, 'total')) AND c._value_region = 2 AS _sets2,
    c._deleted OR (c."total" IS NOT NULL OR array_contains(c._nulls, 'total')) AND c._value_region = 3 AS _sets3,
    c."text" AS _f0,
    c."taste" AS _f1,
    c."total" AS _f2
  FROM changes AS c JOIN example_keys ON c."user_id" = _k0 AND coalesce(c._generation, 0) = _served_generation
  LEFT JOIN delays AS late ON late.region = 1 AND late.residency = 0
    AND late.origin = c._origin AND late.shard = c._shard
    AND epoch_us(c._known_time) - epoch_us(c._known_time) % 1000 BETWEEN epoch_us(late.first_known_time) AND epoch_us(late.last_known_time)
  ANTI JOIN erasures AS erasures ON erasures."user_id" = c."user_id"
    AND (c.event_time < erasures.event_time OR c.event_time = erasures.event_time AND c._write_time <= erasures._write_time)
  ANTI JOIN replacements AS replacements ON replacements."user_id" = c."user_id"
    AND replacements.event_time = c.event_time AND c._backfill AND coalesce(c._backfill_time < replacements._backfill_time, TRUE)
  WHERE NOT c._erased),
-- The changes that can matter to some example. Of two changes, the one with the higher rank wins.
ranked_changes AS MATERIALIZED (
  SELECT *,
    row_number() OVER (PARTITION BY _key ORDER BY
      _at, CASE WHEN _backfill THEN _known ELSE (_write_time >> 16) * 1000 END, _backfill_time NULLS FIRST, _write_time, _origin, _deleted, _visible, _sets0, _sets1, _sets2, _sets3) AS _rank
  FROM changes_of_examples WHERE least(_visible, _at) <= _latest AND greatest(_at, _known) >= _earliest - 60000000),
-- For the coverage: past rows that were only written, or expired before they were known.
late_data AS (
  SELECT _key, _at,
    CASE WHEN min(_known) FILTER (WHERE _backfill) >= _at + 60000000 THEN min(_known) FILTER (WHERE _backfill) + 60000000 END AS _expired_until,
    CASE WHEN bool_and(NOT _backfill) FILTER (WHERE _sets0) THEN _at END AS _written0,
    CASE WHEN bool_and(NOT _backfill) FILTER (WHERE _sets1) THEN _at END AS _written1,
    CASE WHEN bool_and(NOT _backfill) FILTER (WHERE _sets2) THEN _at END AS _written2,
    CASE WHEN bool_and(NOT _backfill) FILTER (WHERE _sets3) THEN _at END AS _written3
  FROM ranked_changes
  WHERE NOT _deleted AND (_backfill OR _at < 1000)
  GROUP BY _key, _at),
-- Each change when it becomes visible, late data when it happened, and the examples.
timeline AS (
  SELECT _key, _visible AS _time, NULL AS _row,
    CASE WHEN _sets0 THEN _rank END AS _rank0,
    CASE WHEN _sets1 THEN _rank END AS _rank1,
    CASE WHEN _sets2 THEN _rank END AS _rank2,
    CASE WHEN _sets3 THEN _rank END AS _rank3,
    NULL AS _expired_until, NULL AS _written0, NULL AS _written1, NULL AS _written2, NULL AS _written3
  FROM ranked_changes
  UNION ALL SELECT _key, _at + 1, NULL, NULL, NULL, NULL, NULL, _expired_until, _written0, _written1, _written2, _written3
  FROM late_data WHERE coalesce(_expired_until, _written0, _written1, _written2, _written3) IS NOT NULL
  UNION ALL SELECT _key, _time, _row, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL FROM keyed_examples),
-- For each cell, the highest rank and the newest late data so far.
leaders AS (
  SELECT _key, _time, _row,
    max(_rank0) OVER so_far AS _winner0,
    max(_rank1) OVER so_far AS _winner1,
    max(_rank2) OVER so_far AS _winner2,
    max(_rank3) OVER so_far AS _winner3,
    max(_expired_until) OVER so_far AS _expired_until,
    max(_written0) OVER so_far AS _written0,
    max(_written1) OVER so_far AS _written1,
    max(_written2) OVER so_far AS _written2,
    max(_written3) OVER so_far AS _written3
  FROM timeline
  WINDOW so_far AS (PARTITION BY _key ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)),
-- For each example and cell, the rank of the change that wins.
winners AS MATERIALIZED (
  SELECT * FROM leaders WHERE _row IS NOT NULL),
-- The values of the changes that win this cell for some example.
cell0 AS (
  SELECT _key, _rank, _at, _deleted,
    _f0, _f1
  FROM ranked_changes AS cell0 SEMI JOIN winners ON cell0._key = winners._key AND cell0._rank = _winner0),
-- The values of the changes that win this cell for some example.
cell1 AS (
  SELECT _key, _rank, _at, _deleted,
    _f2
  FROM ranked_changes AS cell1 SEMI JOIN winners ON cell1._key = winners._key AND cell1._rank = _winner1),
-- The values of the changes that win this cell for some example.
cell2 AS (
  SELECT _key, _rank, _at, _deleted,
    _f2
  FROM ranked_changes AS cell2 SEMI JOIN winners ON cell2._key = winners._key AND cell2._rank = _winner2),
-- The values of the changes that win this cell for some example.
cell3 AS (
  SELECT _key, _rank, _at, _deleted,
    _f2
  FROM ranked_changes AS cell3 SEMI JOIN winners ON cell3._key = winners._key AND cell3._rank = _winner3)
SELECT _row,
  CASE WHEN NOT coalesce(NOT cell0._deleted AND cell0._at >= _time - 60000000, FALSE) THEN _default0 ELSE CASE WHEN NOT cell0._deleted AND cell0._at >= _time - 60000000 THEN cell0._f0 END END AS _value0,
  CASE WHEN NOT cell0._deleted AND cell0._at >= _time - 60000000 THEN cell0._f1 END AS _value1,
  CASE WHEN NOT coalesce(NOT cell1._deleted AND cell1._at >= _time - 60000000 OR NOT cell2._deleted AND cell2._at >= _time - 60000000 OR NOT cell3._deleted AND cell3._at >= _time - 60000000, FALSE) THEN _default2 ELSE CASE WHEN coalesce(CASE WHEN NOT cell1._deleted AND cell1._at >= _time - 60000000 THEN cell1._f2 END, CASE WHEN NOT cell2._deleted AND cell2._at >= _time - 60000000 THEN cell2._f2 END, CASE WHEN NOT cell3._deleted AND cell3._at >= _time - 60000000 THEN cell3._f2 END) IS NOT NULL THEN CAST(greatest(-9223372036854775808, least(9223372036854775807, CAST(coalesce(CASE WHEN NOT cell1._deleted AND cell1._at >= _time - 60000000 THEN cell1._f2 END, 0) AS HUGEINT) + CAST(coalesce(CASE WHEN NOT cell2._deleted AND cell2._at >= _time - 60000000 THEN cell2._f2 END, 0) AS HUGEINT) + CAST(coalesce(CASE WHEN NOT cell3._deleted AND cell3._at >= _time - 60000000 THEN cell3._f2 END, 0) AS HUGEINT))) AS BIGINT) END END AS _value2,
  CAST(CASE
    WHEN winners._key IS NULL THEN 1
    WHEN _time < 1000 THEN 2
    WHEN _time < 1000 AND (_written0 > coalesce(cell0._at, 0) AND _written0 >= _time - 60000000) THEN 4
    WHEN NOT cell0._deleted AND cell0._at >= _time - 60000000 THEN 0
    WHEN _time >= 1000 AND _time < 1000 THEN 3
    WHEN _time <= _expired_until THEN 5
    WHEN TRUE THEN 9 END AS TINYINT) AS _reason0,
  CAST(CASE
    WHEN winners._key IS NULL THEN 1
    WHEN _time < 1000 THEN 2
    WHEN _time < 1000 AND (_written1 > coalesce(cell1._at, 0) AND _written1 >= _time - 60000000 OR _written2 > coalesce(cell2._at, 0) AND _written2 >= _time - 60000000 OR _written3 > coalesce(cell3._at, 0) AND _written3 >= _time - 60000000) THEN 4
    WHEN NOT cell1._deleted AND cell1._at >= _time - 60000000 OR NOT cell2._deleted AND cell2._at >= _time - 60000000 OR NOT cell3._deleted AND cell3._at >= _time - 60000000 THEN 0
    WHEN _time >= 1000 AND _time < 1000 THEN 3
    WHEN _time <= _expired_until THEN 5
    WHEN TRUE THEN 9 END AS TINYINT) AS _reason2
FROM winners
LEFT JOIN cell0 ON cell0._key = winners._key AND cell0._rank = _winner0
LEFT JOIN cell1 ON cell1._key = winners._key AND cell1._rank = _winner1
LEFT JOIN cell2 ON cell2._key = winners._key AND cell2._rank = _winner2
LEFT JOIN cell3 ON cell3._key = winners._key AND cell3._rank = _winner3
CROSS JOIN defaults

-- What both runs of Flink compute. The test replaces the words with a dollar sign.

CREATE TABLE orders (user_id BIGINT, shop BIGINT, cents BIGINT, is_fraud BOOLEAN, at_ms BIGINT) WITH (
  'connector' = 'kafka', 'topic' = 'orders', 'format' = 'json', 'properties.bootstrap.servers' = '$BROKERS',
  'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = '$END');

CREATE TABLE tiers (user_id BIGINT, tier BIGINT) WITH (
  'connector' = 'kafka', 'topic' = 'tiers', 'format' = 'json', 'properties.bootstrap.servers' = '$BROKERS',
  'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = '$END');

CREATE VIEW joined AS
SELECT totals.user_id AS id, cents, tier, at_ms
FROM (SELECT user_id, SUM(cents) AS cents, MAX(at_ms) AS at_ms FROM orders GROUP BY user_id) AS totals
LEFT JOIN (SELECT user_id, MAX(tier) AS tier FROM tiers GROUP BY user_id) AS best ON totals.user_id = best.user_id;

CREATE VIEW ranked AS
SELECT shop, place, user_id, cents, at_ms
FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY shop ORDER BY cents DESC) AS place FROM orders)
WHERE place <= 3;

CREATE VIEW regulars AS
SELECT user_id AS id, COUNT(*) AS orders, MAX(at_ms) AS at_ms FROM orders GROUP BY user_id
HAVING COUNT(*) >= 2 AND COUNT(*) FILTER (WHERE is_fraud) = 0;

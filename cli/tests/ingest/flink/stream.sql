-- The job that feeds Atoll, until it is killed.

SET 'execution.checkpointing.interval' = '1s';

SET 'parallelism.default' = '2';

CREATE TABLE joined_topic (id BIGINT, cents BIGINT, tier BIGINT, at_ms BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH (
  'connector' = 'upsert-kafka', 'topic' = 'joined', 'key.format' = 'json', 'value.format' = 'json',
  'properties.bootstrap.servers' = '$BROKERS', 'properties.transaction.timeout.ms' = '600000',
  'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = 'joined');

CREATE TABLE ranked_topic (
  shop BIGINT, place BIGINT, user_id BIGINT, cents BIGINT, at_ms BIGINT, PRIMARY KEY (shop, place) NOT ENFORCED) WITH (
  'connector' = 'upsert-kafka', 'topic' = 'ranked', 'key.format' = 'json', 'value.format' = 'json',
  'properties.bootstrap.servers' = '$BROKERS', 'properties.transaction.timeout.ms' = '600000',
  'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = 'ranked');

CREATE TABLE regulars_topic (id BIGINT, orders BIGINT, at_ms BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH (
  'connector' = 'upsert-kafka', 'topic' = 'regulars', 'key.format' = 'json', 'value.format' = 'json',
  'properties.bootstrap.servers' = '$BROKERS', 'properties.transaction.timeout.ms' = '600000',
  'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = 'regulars');

EXECUTE STATEMENT SET BEGIN
  INSERT INTO joined_topic SELECT * FROM joined ON CONFLICT DO DEDUPLICATE;
  INSERT INTO ranked_topic SELECT * FROM ranked;
  INSERT INTO regulars_topic SELECT * FROM regulars;
END;

-- Flink's own result for all orders: a line of JSON for each row, with its view, its key and its values.

SET 'execution.runtime-mode' = 'batch';

SET 'parallelism.default' = '1';

SELECT JSON_ARRAY('joined', JSON_ARRAY(id), JSON_ARRAY(cents, tier NULL ON NULL)) FROM joined
UNION ALL SELECT JSON_ARRAY('ranked', JSON_ARRAY(shop, place), JSON_ARRAY(user_id, cents)) FROM ranked
UNION ALL SELECT JSON_ARRAY('regulars', JSON_ARRAY(id), JSON_ARRAY(orders)) FROM regulars;

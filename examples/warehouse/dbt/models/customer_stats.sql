-- Each customer's totals up to the end of a day. There is a row only for the days on which they changed.
with days as (
    select
        customer_id,
        (time at time zone 'UTC')::date as day,
        count(*) filter (where amount > 0) as orders,
        sum(amount) as revenue,
        max(time) as last_seen
    from invoices
    group by 1, 2
)

select
    customer_id,
    day,
    sum(orders) over so_far as orders,
    sum(revenue) over so_far as revenue,
    min(last_seen) over so_far as first_seen,
    last_seen
from days
window so_far as (partition by customer_id order by day)
